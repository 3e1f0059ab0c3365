package node

import (
	"context"
	"fmt"
	"time"

	"missingos/srv/dc"
)

// reportEvery is how often the line for Config.Report is made again. That reads only memory.
const reportEvery = 3 * time.Second

// report calls Config.Report until ctx ends.
func (n *Node) report(ctx context.Context) {
	last := ""
	update := func() {
		if line := n.statusLine(); line != last && n.trees.serving.Load() {
			last = line
			n.cfg.Report(line)
		}
	}
	update()
	every(ctx, reportEvery, update)
}

func (n *Node) statusLine() string {
	line := fmt.Sprintf("node %s (%s) at %s", n.id.Node, n.id.Name, n.Address())
	if mount := n.mountPath(); mount != "" {
		line += ", mounted at " + mount
	}
	if !n.quorums.lostSince(dc.MetaGroup).IsZero() {
		line += "; no quorum: check that most nodes are up"
	}
	return line
}
