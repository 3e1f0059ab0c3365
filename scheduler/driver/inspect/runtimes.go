package inspect

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"

	"missingos/scheduler/driver/unwind"
)

// ErrNotInstalled is the error of a [Runner] that cannot find the program.
var ErrNotInstalled = errors.New("the program is not installed")

// A Runner runs a command with the files, pids and rights of the inspected process, and returns its output.
type Runner func(command ...string) ([]byte, error)

// RuntimeStacks gets the stacks of a process that has a Runtime from that runtime's own tool.
// Java's tools need the process to be running.
func RuntimeStacks(p Process, run Runner) ([]Stack, error) {
	pid := strconv.Itoa(p.InnerPID)
	if p.Runtime == Python {
		out, err := run("py-spy", "dump", "--nonblocking", "--json", "--pid", pid)
		if errors.Is(err, ErrNotInstalled) {
			return nil, errors.New("install py-spy on the node to see Python functions")
		} else if err != nil {
			return nil, err
		}
		return parsePySpy(out)
	}
	for _, tool := range []string{path.Join(path.Dir(p.Program), "jstack"), "jstack"} {
		// The options make the tool's own JVM small and quick to start.
		out, err := run(tool, "-J-XX:+UseSerialGC", "-J-XX:TieredStopAtLevel=1", pid)
		if !errors.Is(err, ErrNotInstalled) {
			return parseJstack(string(out)), err
		}
	}
	return nil, errors.New("install jstack beside java or in the task's PATH to see Java methods")
}

func parsePySpy(out []byte) (stacks []Stack, err error) {
	var threads []struct {
		Frames []struct {
			Name, Filename string
			Line           int
		}
	}
	if err := json.Unmarshal(out, &threads); err != nil {
		return nil, fmt.Errorf("the output of py-spy cannot be read: %w", err)
	}
	for _, t := range threads {
		s := Stack{Kind: Python, Count: 1}
		for _, f := range t.Frames {
			s.push(unwind.Frame{Function: f.Name, File: f.Filename, Line: f.Line})
		}
		if len(s.Frames) > 0 {
			stacks = append(stacks, s)
		}
	}
	return stacks, nil
}

// parseJstack leaves out threads without Java frames, and the report of deadlocks, which repeats stacks.
func parseJstack(out string) (stacks []Stack) {
	for thread := range strings.SplitSeq(out, "\n\"") {
		s := Stack{Kind: Java, Count: 1}
		for line := range strings.Lines(thread) {
			line = strings.TrimSpace(line)
			if state, ok := strings.CutPrefix(line, "java.lang.Thread.State: "); ok {
				s.State = state
			} else if call, ok := strings.CutPrefix(line, "at "); ok {
				s.push(parseJavaFrame(call))
			}
		}
		if s.State != "" && len(s.Frames) > 0 {
			stacks = append(stacks, s)
		}
	}
	return stacks
}

// parseJavaFrame reads a frame such as java.lang.Thread.run(java.base@17/Thread.java:840).
func parseJavaFrame(call string) unwind.Frame {
	method, place, _ := strings.Cut(strings.TrimSuffix(call, ")"), "(")
	method, _, _ = strings.Cut(method, "/0x") // the address of a lambda's class differs between processes
	f := unwind.Frame{Function: method}
	if file, line, ok := strings.Cut(path.Base(place), ":"); ok {
		f.File = file
		f.Line, _ = strconv.Atoi(line)
	}
	return f
}

func (s *Stack) push(f unwind.Frame) {
	if len(s.Frames) < unwind.MaxFrames {
		s.Frames = append(s.Frames, f)
	} else {
		s.Incomplete = unwind.ErrTooDeep.Error()
	}
}
