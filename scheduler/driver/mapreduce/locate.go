package mapreduce

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"missingos/srv/dc/pathname"
)

// locatedFiles is how many files of one split are asked where they are.
const locatedFiles = 8

// A locator finds the nodes that store most of each split. That is only a hint, so it ignores errors.
type locator struct {
	near [][]string // by split

	files   int              // of the open split
	held    map[string]int64 // its bytes, by node
	first   map[string]int   // of how many splits a node is the first choice
	extents []extent         // of the latest file
}

type extent struct {
	offset, size int64
	nodes        []string
}

// add counts a piece of a file for the open split. The pieces of a file come in order.
func (l *locator) add(file string, from, to int64) {
	if l.files++; l.files > locatedFiles || len(l.near) == maxLocatedSplits {
		return
	}
	if l.held == nil {
		l.held, l.first = map[string]int64{}, map[string]int{}
	}
	if from == 0 {
		text, _ := os.ReadFile(pathname.Dir(file) + "/.dc/where/" + path.Base(file))
		l.extents = parseWhere(string(text))
	}
	for _, e := range l.extents {
		if shared := min(to, e.offset+e.size) - max(from, e.offset); shared > 0 {
			for _, node := range e.nodes {
				l.held[node] += shared
			}
		}
	}
}

// endSplit ranks the nodes of the open split. Among equals it takes turns, to spread the mappers.
func (l *locator) endSplit() {
	if len(l.near) == maxLocatedSplits {
		return
	}
	nodes := slices.SortedFunc(maps.Keys(l.held), func(a, b string) int {
		return cmp.Or(cmp.Compare(l.held[b], l.held[a]), l.first[a]-l.first[b], cmp.Compare(a, b))
	})
	if len(nodes) > 0 {
		l.first[nodes[0]]++
	}
	l.near, l.files = append(l.near, nodes[:min(len(nodes), maxSplitNodes)]), 0
	clear(l.held)
}

func parseWhere(text string) (all []extent) {
	for line := range strings.Lines(text) {
		var e extent
		var block, nodes string
		if _, err := fmt.Sscan(line, &e.offset, &e.size, &block, &nodes); err == nil && nodes != "-" {
			e.nodes = strings.Split(nodes, ",")
			all = append(all, e)
		}
	}
	return all
}
