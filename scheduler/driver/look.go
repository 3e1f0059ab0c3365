package driver

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const maxLookBytes = dc.MiB

func (d *Driver) brief(a *work.Attempt) (*shim.Brief, error) {
	if p := d.process(a.Name()); p != nil {
		return &p.Brief, nil
	}
	if _, err := os.Lstat(d.dir(a.Name())); err != nil {
		return nil, dc.Errorf(dc.NotFound, "task", a.Name(), "this node has no files of that attempt")
	}
	b := &shim.Brief{}
	if readJSON(filepath.Join(d.dir(a.Name()), shim.BriefFile), b) != nil {
		return nil, nil // not begun, or of version 0.5
	}
	return b, nil
}

// Admits says dc.Denied unless who is an attempt's owner or root; from a sandbox, also if the attempt has none.
func (d *Driver) Admits(a *work.Attempt, who dc.Principal) error {
	b, err := d.brief(a)
	switch {
	case err != nil:
		return err
	case b == nil && who.UID != 0 && int(who.UID) != os.Geteuid():
		return dc.Errorf(dc.NotFound, "task", a.Name(), "the task has not started")
	case b == nil:
		return nil
	}
	owner := b.UID
	if t := d.TaskOf(a); t != nil { // the brief of an image has one of the image's users, who is nobody here
		owner = t.Owner.GetUid()
	}
	if who.UID != 0 && who.UID != owner || who.Job != "" && !b.Sandbox {
		return dc.Errorf(dc.Denied, "task", a.Name(), "the task belongs to user %d", owner)
	}
	return nil
}

// Look reads something of an attempt; dc.NotFound if that is not here.
func (d *Driver) Look(l *work.Look) (sight *work.Sight, err error) {
	name := l.Attempt.Name()
	p, limit := d.process(name), int(min(l.Limit, maxLookBytes))
	switch sight = (&work.Sight{}); {
	case l.At == work.Look_STDOUT || l.At == work.Look_STDERR:
		sight.Span = &work.Span{}
		sight.Data, sight.Span.Start, sight.Span.End, err = shim.ReadOutput(d.dir(name), shim.Streams[l.At], l.Offset, limit)
	case l.At == work.Look_FILE || l.At == work.Look_DIR:
		var dir int
		if dir, err = d.openWorkDir(name); err == nil {
			defer unix.Close(dir)
			err = lookAtFile(dir, l, limit, sight)
		}
	case l.At == work.Look_ENV:
		if b, _ := d.brief(l.Attempt); b != nil {
			sight.Data = []byte(strings.Join(b.Env, "\n") + "\n")
		}
	case p == nil:
	case l.At == work.Look_USAGE:
		sight.Usage = p.Usage()
	case l.At == work.Look_STACK:
		sight.Data = p.stacks()
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, dc.Errorf(dc.NotFound, "task", name, "this node does not have that file of the task")
	}
	return sight, err
}

// Output reads one of shim.Streams as shim.ReadOutput does.
func (p *Process) Output(stream int, off int64, limit int) (data []byte, start, end int64, err error) {
	if p.silent.Load() {
		return nil, 0, 0, nil
	}
	return shim.ReadOutput(p.dir, shim.Streams[stream], off, limit)
}

// lookAtFile shows directories and regular files. The task chooses what is there, so no link is followed and nothing is waited for.
func lookAtFile(dir int, l *work.Look, limit int, sight *work.Sight) error {
	fd, err := unix.Openat2(dir, "."+path.Clean("/"+l.Path), &unix.OpenHow{
		Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOCTTY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS,
	})
	if err != nil {
		return fs.ErrNotExist
	}
	_ = unix.SetNonblock(fd, false) // or package os polls it, which must not happen to a file that this process serves
	f := os.NewFile(uintptr(fd), l.Path)
	defer f.Close()
	info, err := f.Stat()
	switch {
	case err != nil || !info.IsDir() && !info.Mode().IsRegular():
		return fs.ErrNotExist
	case l.At == work.Look_DIR:
		return list(f, l.After, limit, sight)
	}
	sight.Files = []*work.Sight_File{{Dir: info.IsDir(), Size: info.Size(), ModifiedMs: info.ModTime().UnixMilli()}}
	if !info.IsDir() {
		sight.Data, err = io.ReadAll(io.NewSectionReader(f, l.Offset, int64(limit)))
	}
	return err
}

func list(dir *os.File, after string, limit int, sight *work.Sight) error {
	entries, err := dir.ReadDir(-1)
	for _, e := range entries {
		if e.Name() > after && (e.IsDir() || e.Type().IsRegular()) && utf8.ValidString(e.Name()) {
			sight.Files = append(sight.Files, &work.Sight_File{Name: e.Name(), Dir: e.IsDir()})
		}
	}
	slices.SortFunc(sight.Files, func(a, b *work.Sight_File) int { return strings.Compare(a.Name, b.Name) })
	sight.Files = sight.Files[:min(len(sight.Files), limit)]
	return err
}

// Usage is what the task has used of processors, and uses of memory.
func (p *Process) Usage() *work.Usage {
	pids := p.pids()
	u := &work.Usage{CpuMicros: p.Group.cpu() - p.SpentMicros, MemoryBytes: p.Group.memory(), Processes: uint32(len(pids))}
	if u.CpuMicros > 0 && u.MemoryBytes > 0 {
		return u
	}
	u.CpuMicros, u.MemoryBytes = 0, 0
	for _, pid := range pids {
		s := stat(pid)
		u.CpuMicros += (s[14] + s[15] + s[16] + s[17]) * tickMicros
		u.MemoryBytes += s[24] * int64(os.Getpagesize())
	}
	return u
}

// stacks tells of each thread its state, and where it is in the kernel.
func (p *Process) stacks() (text []byte) {
	for _, pid := range p.pids() {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
		for _, dir := range threads {
			line, _ := os.ReadFile(dir + "/stat")
			if end := bytes.LastIndexByte(line, ')') + len(") S"); end < len(line) && len(text) < maxLookBytes {
				stack, _ := os.ReadFile(dir + "/stack")
				text = fmt.Appendf(text, "process %d thread %s\n%s", pid, line[:end], bytes.ReplaceAll(stack, []byte("[<0>] "), []byte("\t")))
			}
		}
	}
	return text
}
