package model

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"missingos/srv/dcpb"
	"missingos/tests/internal/daemons"
)

const (
	// codingNodes are enough for 3+2, and for rebuilding a piece of 2+2 on another node. Those after the third have
	// replicas and blocks, but only readers of coded files as clients. They meet only the faults that hit all nodes.
	codingNodes = 5
	// deadAfter is longer than any single fault but declaredDead.
	deadAfter = 25 * time.Second
)

func (p plan) cluster() daemons.Config {
	cfg := daemons.Config{Scale: p.scale, Nodes: daemons.Nodes, Flags: p.flags}
	if p.codes() {
		cfg.Nodes = codingNodes
	}
	return cfg
}

func (p plan) flags(node int) []string {
	flags := []string{"--label", "faults=yes"} // for the workloads' tasks
	if node > daemons.Nodes {
		flags = []string{"--cache", "0"}
	}
	if p.codes() {
		flags = append(flags, "--dead-after", p.scale.Of(deadAfter).String())
	}
	return flags
}

// declaredDead brings a node back while its replicas, copies and pieces are being replaced, or soon after.
var declaredDead = daemons.Fault{
	Name: "killed until it is declared dead",
	Do: func(c *daemons.Cluster, node int, r *rand.Rand) {
		start, name := c.Kill(node), fmt.Sprint("n", node)
		isDead := func(s *dcpb.DataStore) bool { return s.Name == name && s.State == "dead" }
		c.Await(name+" to be dead", func() error {
			st, err := c.DataStatus(codingNodes)
			if err == nil && !slices.ContainsFunc(st.Stores, isDead) {
				c.Last(r, 1, 2) // each call may count all blocks
				return fmt.Errorf("the stores are %v", st.Stores)
			}
			return err
		})
		c.Last(r, 2, 8)
		start()
	},
}

// rereadPieces has the coded files read by a node that has just started, and has no cache on its disk.
func (o *operator) rereadPieces() {
	start := o.Kill(codingNodes)
	start()
	o.AwaitWhole()
	o.tell(event{Kind: uncached, Node: codingNodes})
}
