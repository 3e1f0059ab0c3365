package stacks

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"

	"missingos/scheduler/driver/inspect"
	"missingos/scheduler/driver/unwind"
	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
	"missingos/srv/proc"
)

// MaxReportBytes limits the distinct stacks of a report, measured as JSON.
const MaxReportBytes = 16 * dc.MiB

// A Report is the content of stacks.json.
type Report struct {
	Groups   []Group   `json:"stacks"`
	Problems []Problem `json:"problems"`
}

// A Group is a stack and the tasks that have it. Its Count is the sum over all of them.
type Group struct {
	Tasks   []uint32 `json:"tasks"`
	Program string   `json:"program"`
	inspect.Stack
	// Within is the program of the tasks' before or sidecars that has the process, or empty for their command.
	Within string `json:"within,omitempty"`
}

// A Problem says why some or all stacks of some tasks are missing.
type Problem struct {
	Tasks  []uint32 `json:"tasks"`
	Reason string   `json:"reason"`
}

// A builder makes a Report. It is safe for concurrent use.
type builder struct {
	mu       sync.Mutex
	groups   map[string]*Group
	problems map[string][]uint32
	bytes    int
}

func newBuilder() *builder {
	return &builder{groups: map[string]*Group{}, problems: map[string][]uint32{}}
}

func (b *builder) add(more Group) {
	key := more.Within + "\x00" + more.Program + more.Key()
	b.mu.Lock()
	defer b.mu.Unlock()
	if g := b.groups[key]; g != nil {
		g.Tasks, g.Count = append(g.Tasks, more.Tasks...), g.Count+more.Count
	} else if b.bytes += len(key); b.bytes <= MaxReportBytes {
		b.groups[key] = &more
	} else {
		reason := fmt.Sprintf("stacks beyond %d MiB are left out", MaxReportBytes/dc.MiB)
		b.problems[reason] = append(b.problems[reason], more.Tasks...)
	}
}

func (b *builder) problem(reason string, tasks ...uint32) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.problems[reason] = append(b.problems[reason], tasks...)
}

// report puts the stacks of a language before those of its runtime's threads, and rare stacks before common ones.
func (b *builder) report() Report {
	b.mu.Lock()
	defer b.mu.Unlock()
	distinct := func(tasks []uint32) []uint32 { return slices.Compact(slices.Sorted(slices.Values(tasks))) }
	r := Report{[]Group{}, []Problem{}}
	for _, key := range slices.Sorted(maps.Keys(b.groups)) {
		g := b.groups[key]
		r.Groups = append(r.Groups, Group{distinct(g.Tasks), g.Program, g.Stack, g.Within})
	}
	rank := map[string]int{inspect.Thread: 1}
	slices.SortStableFunc(r.Groups, func(x, y Group) int {
		return cmp.Or(rank[x.Kind]-rank[y.Kind], len(x.Tasks)-len(y.Tasks), slices.Compare(x.Tasks, y.Tasks))
	})
	for _, reason := range slices.Sorted(maps.Keys(b.problems)) {
		r.Problems = append(r.Problems, Problem{distinct(b.problems[reason]), reason})
	}
	return r
}

// JSON is the content of stacks.json.
func (r Report) JSON() []byte {
	text, _ := json.Marshal(r) // it has only strings and integers
	return append(text, '\n')
}

// Text is the content of stacks. Names come from the tasks, so control characters in them are escaped.
func (r Report) Text() (text []byte) {
	line := func(indent, s string) { text = append(text, indent+proc.Escape(s)+"\n"...) }
	for _, g := range r.Groups {
		line("", g.heading())
		for _, f := range g.Frames {
			line("    ", frameText(f))
		}
		if g.Incomplete != "" {
			line("    ... ", g.Incomplete)
		}
		line("", "")
	}
	for _, p := range r.Problems {
		line("# ", tasksText(p.Tasks)+": "+p.Reason)
	}
	if text == nil {
		line("# ", "no task is running")
	}
	return text
}

func (g Group) heading() string {
	noun := cmp.Or(map[string]string{inspect.Python: "Python thread", inspect.Java: "Java thread"}[g.Kind], g.Kind)
	heading := fmt.Sprintf("%s: %d %s of %s", tasksText(g.Tasks), g.Count, plural(noun, g.Count), g.Program)
	if g.Within != "" {
		heading += " in " + g.Within
	}
	if g.State != "" {
		heading += " [" + g.State + "]"
	}
	return heading
}

func frameText(f unwind.Frame) string {
	text := f.Function
	if f.Guessed {
		text = "? " + text
	}
	switch {
	case f.File != "":
		return fmt.Sprintf("%s at %s:%d", text, f.File, f.Line)
	case f.Module != "":
		return text + " in " + f.Module
	}
	return text
}

func tasksText(tasks []uint32) string {
	return plural("task", len(tasks)) + " " + ranges.Numbers(tasks)
}

func plural(noun string, n int) string {
	if n == 1 {
		return noun
	}
	return noun + "s"
}
