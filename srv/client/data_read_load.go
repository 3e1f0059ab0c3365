package client

import (
	"cmp"
	"slices"
	"sync"

	"missingos/srv/dc"
)

// loadHalfLife is the number of reads after which the earlier ones count half.
const loadHalfLife = 4096

// readLoad counts the bytes that this node has lately meant each other node to send. A random choice would give a
// file's writer, which has all of its blocks, a third of the reads.
type readLoad struct {
	mu    sync.Mutex
	bytes map[dc.NodeID]int64
	reads int
}

// order sorts nodes by their load, and adds a read to that of the first. It counts even if that node is then passed
// over as slow or down, which would otherwise get all reads when it is back.
func (l *readLoad) order(nodes []dc.NodeID, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reads%loadHalfLife == 0 {
		halved := map[dc.NodeID]int64{}
		for n, load := range l.bytes {
			if load > 1 {
				halved[n] = load / 2
			}
		}
		l.bytes = halved
	}
	l.reads++
	slices.SortStableFunc(nodes, func(a, b dc.NodeID) int { return cmp.Compare(l.bytes[a], l.bytes[b]) })
	if len(nodes) > 0 {
		l.bytes[nodes[0]] += int64(bytes)
	}
}
