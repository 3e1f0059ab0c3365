package evidence

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"

	"missingos/scheduler/driver/unwind"
)

// findDaemons returns the processes of dcd whose standard error or one of whose arguments is below dirs.
func findDaemons(dirs []string) (daemons []procfs.Proc) {
	below := func(path string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") })
	}
	all, _ := procfs.AllProcs() // no daemon runs without /proc
	for _, p := range all {
		if name, _ := p.Comm(); name != "dcd" { // it may have exited
			continue
		}
		args, _ := p.CmdLine()
		log, _ := os.Readlink(procPath(p, "fd/2"))
		if below(log) || slices.ContainsFunc(args, below) {
			daemons = append(daemons, p)
		}
	}
	return daemons
}

func procPath(p procfs.Proc, name string) string { return fmt.Sprintf("/proc/%d/%s", p.PID, name) }

// describe says what a daemon is doing. It leaves out what cannot be read.
func describe(p procfs.Proc) []byte {
	var b bytes.Buffer
	args, _ := p.CmdLine()
	fmt.Fprintln(&b, strings.Join(args, " "))
	threads, _ := filepath.Glob(procPath(p, "task/*"))
	for _, thread := range threads {
		status, _ := os.ReadFile(thread + "/status")
		_, state, _ := strings.Cut(string(status), "\nState:\t")
		state, _, _ = strings.Cut(state, "\n")
		fmt.Fprintf(&b, "thread %s: %s\n", filepath.Base(thread), state)
		if strings.HasPrefix(state, "D") {
			stack, _ := os.ReadFile(thread + "/stack")
			b.Write(stack)
		}
	}
	if err := printGoroutines(&b, p); err != nil {
		fmt.Fprintln(&b, "\ncannot read the goroutines:", err)
	}
	return b.Bytes()
}

func printGoroutines(w io.Writer, p procfs.Proc) error {
	memory, err := os.Open(procPath(p, "mem"))
	if err != nil {
		return err
	}
	defer memory.Close()
	program, err := os.Open(procPath(p, "exe"))
	if err != nil {
		return err
	}
	defer program.Close()
	binary, err := unwind.NewBinary(program)
	if err != nil {
		return err
	}
	maps, err := p.ProcMaps()
	first := slices.IndexFunc(maps, func(m *procfs.ProcMap) bool { return m.Perms.Execute }) // libraries lie above it
	if first < 0 {
		return errors.Join(errors.New("the program is not mapped"), err)
	}
	code := unwind.Mapping{
		Start: uint64(maps[first].StartAddr), End: uint64(maps[first].EndAddr), Offset: uint64(maps[first].Offset),
		Binary: func() (*unwind.Binary, error) { return binary, nil },
	}
	process := &unwind.Process{Memory: memory, Code: []unwind.Mapping{code}}
	return process.Goroutines(code.Start, nil, func(g unwind.Goroutine) {
		fmt.Fprintf(w, "\ngoroutine [%s]:\n", g.State)
		for _, f := range g.Frames {
			fmt.Fprintf(w, "%s\n\t%s:%d\n", f.Function, f.File, f.Line)
		}
		if g.Err != nil {
			fmt.Fprintf(w, "(%v)\n", g.Err)
		}
	})
}
