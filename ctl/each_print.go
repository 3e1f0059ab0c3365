package ctl

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
)

// maxMergeBytes is how much distinct output --merge holds. Beyond that it prints what it has, and starts again.
const maxMergeBytes = 256 * dc.MiB

// An eachPrinter prints what the nodes of dcctl each have written.
type eachPrinter struct {
	*printer
	merge     bool
	groups    map[mergeKey][]string // the nodes
	heldBytes int
}

// The parts of a result are merged separately, so that a warning does not set a node's output apart.
type mergePart int

const (
	mergeStdout mergePart = iota
	mergeStderr
	mergeFailure
	mergeJSON // the whole outcome
)

type mergeKey struct {
	part mergePart
	text string
}

// An eachJSON has the columns of a job's ps, and the output.
type eachJSON struct {
	Task    int     `json:"task"`
	Node    string  `json:"node"`
	PID     *int    `json:"pid"`
	Attempt int     `json:"attempt"`
	Version int     `json:"version"`
	Ready   bool    `json:"ready"`
	Started *string `json:"started"`
	outcomeJSON
}

type mergedJSON struct {
	Nodes string `json:"nodes"`
	Count int    `json:"count"`
	outcomeJSON
}

func (p *eachPrinter) print(t *taskResult, failure string) {
	switch {
	case p.merge && p.env.JSON:
		text, _ := json.Marshal(t.outcome(failure))
		p.hold(t.Node, mergeKey{mergeJSON, string(text)})
	case p.merge:
		p.hold(t.Node, mergeKey{mergeStdout, string(t.Stdout.Data)})
		p.hold(t.Node, mergeKey{mergeStderr, string(t.Stderr.Data)})
		p.hold(t.Node, mergeKey{mergeFailure, failure})
	case p.env.JSON:
		printObject(p.printer, eachJSON{
			Task: t.Task, Node: t.Node, Attempt: t.Attempt, Version: t.Version, Started: t.Started,
			outcomeJSON: t.outcome(failure),
		})
	default:
		p.write(p.env.Stdout, prefixLines(t.Node, t.Stdout.Data))
		p.write(p.env.Stderr, prefixLines(t.Node, t.Stderr.Data))
		if failure != "" {
			p.sayf("%s: %s", t.Node, failure)
		}
	}
}

func prefixLines(node string, text []byte) (out []byte) {
	for line := range bytes.Lines(text) {
		out = fmt.Appendf(out, "%s: %s\n", node, bytes.TrimSuffix(line, []byte{'\n'}))
	}
	return out
}

func (p *eachPrinter) hold(node string, key mergeKey) {
	if key.text == "" {
		return
	}
	if p.groups == nil {
		p.groups = map[mergeKey][]string{}
	}
	if p.groups[key] = append(p.groups[key], node); len(p.groups[key]) == 1 {
		p.heldBytes += len(key.text)
	}
	if p.heldBytes > maxMergeBytes {
		p.flush()
	}
}

// flush prints what is merged. The largest group comes first, so that the exceptions stay on the screen.
func (p *eachPrinter) flush() {
	folded := map[mergeKey]string{}
	for key, nodes := range p.groups {
		folded[key] = ranges.Fold(nodes)
	}
	for _, key := range slices.SortedFunc(maps.Keys(p.groups), func(a, b mergeKey) int {
		return cmp.Or(cmp.Compare(a.part, b.part), len(p.groups[b])-len(p.groups[a]),
			len(folded[a])-len(folded[b]), cmp.Compare(folded[a], folded[b]))
	}) {
		p.printGroup(key, folded[key], len(p.groups[key]))
	}
	p.groups, p.heldBytes = nil, 0
}

func (p *eachPrinter) printGroup(key mergeKey, nodes string, count int) {
	block := func() []byte {
		return fmt.Appendf(nil, "==> %s (%s) <==\n%s\n", nodes, countNodes(count), strings.TrimSuffix(key.text, "\n"))
	}
	switch key.part {
	case mergeStdout:
		p.write(p.env.Stdout, block())
	case mergeStderr:
		p.write(p.env.Stderr, block())
	case mergeFailure:
		p.sayf("%s: %s", nodes, key.text)
	case mergeJSON:
		object := mergedJSON{Nodes: nodes, Count: count}
		_ = json.Unmarshal([]byte(key.text), &object) // print has encoded it
		printObject(p.printer, object)
	}
}

func countNodes(n int) string {
	if n == 1 {
		return "1 node"
	}
	return fmt.Sprint(n, " nodes")
}
