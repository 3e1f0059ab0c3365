package stacks

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/scheduler/driver/inspect"
	"missingos/scheduler/driver/unwind"
)

func stackOf(kind string, frames ...unwind.Frame) inspect.Stack {
	return inspect.Stack{Kind: kind, Count: 1, Frames: frames}
}

func groupOf(program string, s inspect.Stack, task uint32) Group {
	return Group{Tasks: []uint32{task}, Program: program, Stack: s}
}

func TestReportsOfNodesAreMerged(t *testing.T) {
	all, reading := newBuilder(), stackOf(inspect.Thread, unwind.Frame{Function: "read", Module: "libc.so.6"})
	for _, tasks := range [][]uint32{{2, 0, 0}, {7, 1}} {
		node := newBuilder()
		for _, task := range tasks {
			node.add(groupOf("a", reading, task))
		}
		node.add(Group{Tasks: tasks[:1], Program: "a", Stack: reading, Within: "proxy"})
		node.problem("too slow", tasks[0])
		if err := all.merge(node.report().JSON()); err != nil {
			t.Fatal(err)
		}
	}
	all.add(groupOf("b\n", stackOf(inspect.Thread, unwind.Frame{Function: "\x1b[2J", Guessed: true}), 3))
	all.add(groupOf("c", stackOf(inspect.Python, unwind.Frame{Function: "f", File: "c.py", Line: 2}), 9))
	want := `task 9: 1 Python thread of c
    f at c.py:2

task 3: 1 thread of b\n
    ? \x1b[2J

tasks 2,7: 2 threads of a in proxy
    read in libc.so.6

tasks 0-2,7: 5 threads of a
    read in libc.so.6

# tasks 2,7: too slow
`
	if diff := cmp.Diff(string(all.report().Text()), want); diff != "" {
		t.Error(diff)
	}
}

func TestAFullReportNamesTheTasksLeftOut(t *testing.T) {
	b, large := newBuilder(), strings.Repeat("x", MaxReportBytes/2)
	for task, program := range []string{large, large + "y", large} {
		b.add(groupOf(program, stackOf(inspect.Thread), uint32(task)))
	}
	r := b.report()
	if diff := cmp.Diff(r.Problems, []Problem{{[]uint32{1}, "stacks beyond 16 MiB are left out"}}); diff != "" {
		t.Error(diff)
	}
	if len(r.Groups) != 1 || r.Groups[0].Count != 2 {
		t.Errorf("got %d groups, want one with two threads", len(r.Groups))
	}
}
