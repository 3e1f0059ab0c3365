package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A setup makes files in the mount, to which its paths are relative. It keeps its first error, and does nothing after.
type setup struct {
	options
	name string // unique in the cluster
	err  error
	undo []func()
}

var (
	started = time.Now()
	serial  atomic.Int64
)

func uniqueName() string { return fmt.Sprintf("plain-%x-%d", started.UnixMilli(), serial.Add(1)) }

func newSetup(o options) *setup { return &setup{options: o, name: uniqueName()} }

func (s *setup) close() {
	for _, undo := range slices.Backward(s.undo) {
		undo()
	}
}

func (s *setup) abs(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(s.mount, path)
}

func (s *setup) mkdir(path string) string {
	if s.err == nil {
		s.err = os.MkdirAll(s.abs(path), 0o755)
	}
	return path
}

// dir makes the setup's own table, topic or directory in a tree.
func (s *setup) dir(tree string) string { return s.mkdir(tree + "/" + s.name) }

func (s *setup) write(path, text string) string  { return s.put(path, text, os.O_TRUNC) }
func (s *setup) append(path, text string) string { return s.put(path, text, os.O_APPEND) }

func (s *setup) put(path, text string, flag int) string {
	if s.err != nil {
		return path
	}
	// A child of another cell would have the descriptor until its exec, and this close would not be the last.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	f, err := os.OpenFile(s.abs(path), os.O_WRONLY|os.O_CREATE|flag, 0o644)
	if s.err = err; err == nil {
		_, err = f.WriteString(text)
		s.err = errors.Join(err, f.Close())
	}
	return path
}

func (s *setup) read(path string) string { return s.ask(path, "") }

// ask reads a file with read(2), after writing the request if there is one.
func (s *setup) ask(path, request string) string {
	if s.err != nil {
		return ""
	}
	fd, err := call{src: s.abs(path), request: request}.openSource(0)
	var text strings.Builder
	if err == nil {
		buf := make([]byte, chunkBytes)
		err = repeat(func() (int, error) {
			n, err := syscall.Read(fd, buf)
			text.Write(buf[:max(n, 0)])
			return n, err
		})
		_ = syscall.Close(fd)
	}
	if err != nil {
		s.err = fmt.Errorf("read %s: %w", path, err)
	}
	return text.String()
}

// field returns the value of the line "KEY VALUE" of a file.
func (s *setup) field(path, key string) string {
	_, rest, _ := strings.Cut("\n"+s.read(path), "\n"+key+" ")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// await waits until a file exists and contains text.
func (s *setup) await(path, text string) string {
	for deadline := time.Now().Add(2 * time.Minute); s.err == nil; time.Sleep(50 * time.Millisecond) {
		got, err := os.ReadFile(s.abs(path))
		if strings.Contains(string(got), text) {
			break
		}
		if time.Now().After(deadline) {
			s.err = errors.Join(fmt.Errorf("%s has %s, want %s", path, brief(string(got)), brief(text)), err)
		}
	}
	return path
}

// job starts a script, and returns the job's directory. keys are further lines of its spec.
func (s *setup) job(suffix, keys, script string) string {
	name := s.name + "-" + suffix
	s.ask("jobs/new", fmt.Sprintf("name: %s\ncpu: 0.01\ncommand: [sh, /dc/%s]\n%s",
		name, s.write("data/"+name+".sh", script), keys))
	s.undo = append(s.undo, func() { newSetup(s.options).write("jobs/"+name+"/ctl", "kill\n") }) // or it has ended
	return "jobs/" + name
}

// endedJob returns the directory of a job that has printed text.
func (s *setup) endedJob(text string) string {
	job := s.job("ended", "", "cat /dc/"+s.write("data/"+s.name+".txt", text))
	s.await(job+"/wait", "succeeded")
	return job
}

// otherNode returns a node that is not this one, or "".
func (s *setup) otherNode() string {
	self := s.field(".dc/whoami", "node")
	nodes, err := os.ReadDir(s.abs("nodes"))
	s.err = errors.Join(s.err, err)
	for _, node := range nodes {
		if node.Name() != self {
			return node.Name()
		}
	}
	return ""
}

// lines returns n lines that all differ.
func lines(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "line %d %s\n", i, strings.Repeat("x", 1+i))
	}
	return b.String()
}

func brief(text string) string {
	if len(text) <= 60 {
		return fmt.Sprintf("%q", text)
	}
	return fmt.Sprintf("%q...%q (%d bytes)", text[:25], text[len(text)-25:], len(text))
}
