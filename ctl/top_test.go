package ctl

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gdamore/tcell/v3"
	"github.com/gdamore/tcell/v3/vt"
	"github.com/google/go-cmp/cmp"

	"missingos/srv/proc"
)

func TestTopTakesRatesFromTwoReadingsOfOneProcess(t *testing.T) {
	process := func(pid int, id string, usedMs, ageMs int64) proc.Process {
		return proc.Process{PID: pid, ID: id, CPU: 1, CPUMs: usedMs, AgeMs: ageMs, Started: time.Unix(1, 0)}
	}
	var s sampler
	s.setRates([]proc.Process{process(1, "a", 100, 10000), process(2, "b", 100, 10000), {PID: 3, ID: "blocked"}})
	now := []proc.Process{process(1, "a", 3100, 12000), process(2, "c", 900, 20000), process(3, "blocked", 500, 1000)}
	if s.setRates(now); now[0].CPU != 150 || now[1].CPU != 1 || now[2].CPU != 1 {
		t.Errorf("got %+v", now)
	}
}

func TestTopSumsNodesAndJobs(t *testing.T) {
	zero, one := new(uint32(0)), new(uint32(1))
	v := newOverview(&listing{processes: []proc.Process{
		{Node: "n1", PID: 1, CPU: 0.1, RSSBytes: 1, State: "R"},
		{Node: "n1", PID: 2, CPU: 0.2, RSSBytes: 2, Job: "web", Task: zero},
		{Node: "n1", PID: 3, RSSBytes: 4, Job: "web", Task: zero},
		{Node: "n2", PID: 4, CPU: 50, RSSBytes: 8, Job: "web", Task: one, State: "R"},
	}}, &psOptions{order: proc.ByCPU, limit: 1})
	want := []total{{"n2", "", 1, 1, 1, 50, 8}, {"n1", "", 1, 3, 1, 0.3, 7}, {"", "web", 2, 3, 1, 50.2, 14}}
	diff := cmp.Diff(append(v.Nodes, v.Jobs...), want)
	if diff != "" || len(v.Processes) != 1 || v.Processes[0].PID != 4 {
		t.Errorf("%s%+v", diff, v.Processes)
	}
}

// A squareScreen may be smaller than any terminal.
type squareScreen struct {
	tcell.Screen
	size int
}

func (s squareScreen) Size() (width, height int) { return s.size, s.size }

func TestTopScrollsWithinItsRowsOnAnyScreen(t *testing.T) {
	l := &listing{missing: []string{"n9"}}
	for pid := 1; pid <= 100; pid++ {
		l.processes = append(l.processes, proc.Process{Node: "n1", PID: pid, Command: fmt.Sprintf("<%d>", pid)})
	}
	window := vt.NewMockTerm(vt.MockOptSize{X: 80, Y: 25})
	terminal, err := tcell.NewTerminfoScreenFromTty(window, tcell.OptTerm("xterm"))
	if err == nil {
		err = terminal.Init()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Fini()
	s := &topScreen{screen: terminal, options: psOptions{order: proc.ByPID}, listing: l}
	press := func(key tcell.Key, r rune) string {
		s.press(tcell.NewEventKey(key, string(r), 0))
		s.draw()
		var text strings.Builder
		width, height := terminal.Size()
		for at := range width * height {
			cell, _, _ := terminal.Get(at%width, at/width)
			text.WriteString(cell)
		}
		return text.String()
	}
	for _, c := range []struct {
		key         tcell.Key
		r           rune
		shown, gone string
	}{
		{tcell.KeyUp, 0, "<1>", "<50>"},
		{tcell.KeyDown, 0, "<2>", "<1>"},
		{tcell.KeyEnd, 0, "<100>", "<50>"},
		{tcell.KeyPgUp, 0, "<80>", "<100>"},
		{tcell.KeyRune, 'r', "<100>", "<1>"},
		{tcell.KeyRune, '>', "sorted by user", "sorted by pid"},
		{tcell.KeyTab, 0, "no answer from: n9", "COMMAND"},
		{tcell.KeyRune, '3', "COMMAND", "RUNNING"},
	} {
		if text := press(c.key, c.r); !strings.Contains(text, c.shown) || strings.Contains(text, c.gone) {
			t.Fatalf("after %v %q the screen should have %s and not %s:\n%s", c.key, c.r, c.shown, c.gone, text)
		}
	}
	for size := range 12 {
		s.screen = squareScreen{terminal, size}
		for range topViews {
			press(tcell.KeyTab, 0)
			if press(tcell.KeyEnd, 0); s.firstRow < 0 || s.firstRow > len(l.processes) {
				t.Fatalf("on %d lines the first row is %d", size, s.firstRow)
			}
		}
	}
}
