package model

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"missingos/tests/internal/daemons"
)

// linesPerFile keeps lock files below their limit.
const linesPerFile = 2000

// An appender appends one line after the other to files that all nodes share, in each tree in turn. An acknowledged
// line must be there once, and any other at most once.
type appender struct {
	node  int
	lines []appended
}

type appended struct {
	path         string
	acknowledged time.Time // zero if the outcome is unknown
}

func startAppends(w *world) workload {
	w.prepareTable("appends")
	for _, tree := range []string{"lock", "topics", "data"} {
		w.prepare(tree + "/appends")
	}
	var all []*appender
	for node := 1; node <= daemons.Nodes; node++ {
		a := &appender{node: node}
		all = append(all, a)
		w.spawn("appends", 200*time.Millisecond, a.step)
	}
	return workload{
		check: func() {
			for node := 1; node <= daemons.Nodes; node++ {
				w.await("appends", func() error { return checkAppends(all, w.mount(node), time.Now()) })
			}
		},
		checkRestored: func(mount string, backup span) {
			w.await("appends", func() error { return checkAppends(all, mount, backup.From) })
		},
	}
}

func (a *appender) line(n int) string { return fmt.Sprintf("%d-%d\n", a.node, n) }

func (a *appender) step(c *client) error {
	n := len(a.lines)
	path := []string{"/data/appends/", "/kv/appends/m", "/lock/appends/", "/topics/appends/log"}[n%4]
	if !strings.HasSuffix(path, "log") {
		path += fmt.Sprint(n / linesPerFile)
	}
	err := withFile(c.mount(a.node)+path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, func(f *os.File) error {
		_, err := f.WriteString(a.line(n))
		if err == nil && c.random.IntN(2) == 0 {
			err = f.Sync()
		}
		return err
	})
	c.note("appends", "%q to %s: %v", a.line(n), path, err)
	if a.lines = append(a.lines, appended{path: path}); err == nil {
		a.lines[n].acknowledged = time.Now()
	}
	return err
}

// checkAppends checks a mount that has all lines acknowledged before a time. If it has a line, it must also have those
// that were acknowledged to the appender before, in whichever tree: a backup is one moment.
func checkAppends(all []*appender, mount string, complete time.Time) error {
	positions := map[string]map[string]int{} // by file and line
	for _, a := range all {
		for _, l := range a.lines {
			if positions[l.path] != nil {
				continue
			}
			text, err := readFile(mount + l.path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			positions[l.path] = map[string]int{}
			for i, line := range slices.Collect(strings.Lines(text)) {
				if _, doubled := positions[l.path][line]; doubled {
					return fmt.Errorf("%s has %q twice", l.path, line)
				}
				positions[l.path][line] = i
			}
		}
	}
	for _, a := range all {
		if err := a.takeOwn(positions, complete); err != nil {
			return err
		}
	}
	for path, lines := range positions {
		for line := range lines {
			return fmt.Errorf("%s has %q, which nobody has appended to it", path, line)
		}
	}
	return nil
}

// takeOwn checks the appender's lines, and removes them from positions.
func (a *appender) takeOwn(positions map[string]map[string]int, complete time.Time) error {
	missing, last := "", map[string]int{}
	for n, l := range a.lines {
		position, there := positions[l.path][a.line(n)]
		delete(positions[l.path], a.line(n))
		switch {
		case there && missing != "":
			return fmt.Errorf("%s has %q, but the earlier %q is missing", l.path, a.line(n), missing)
		case l.acknowledged.IsZero():
		case !there && l.acknowledged.Before(complete):
			return fmt.Errorf("%s has lost %q", l.path, a.line(n))
		case !there:
			missing = a.line(n)
		case position < last[l.path]:
			return fmt.Errorf("%s has %q before an earlier line", l.path, a.line(n))
		default:
			last[l.path] = position
		}
	}
	return nil
}
