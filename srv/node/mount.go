package node

import (
	"context"
	"fmt"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// mountConfig describes a mount without any tree.
func (n *Node) mountConfig() fs.Config {
	return fs.Config{
		Mountpoint: n.cfg.Mount, Node: n.id.Node, Door: synth.NewDoor(n.id.Node, n.log), Rooms: map[string]synth.Dir{},
		Stat: n.stat, Log: n.log, Overdue: n.metrics.overdue.Inc, Fatal: n.cfg.Fatal, Spans: n.spans,
		Auth: n.auth, Worker: n.isWorker(), Poll: n.cfg.Poll,
	}
}

// mount shows the tree.
func (n *Node) mount() error {
	if err := n.takeMount(&n.trees.mount); err != nil {
		return err
	}
	m, err := fs.Mount(n.trees.mount)
	if err != nil {
		return err
	}
	n.mounted.Store(m)
	n.keepMount(m)
	n.loops.Go(func() {
		<-m.Done()
		n.end(dc.Errorf(dc.Unavailable, "run", m.Path(), "the tree was unmounted by another process"))
	})
	return nil
}

func (n *Node) mountPath() string {
	m := n.mounted.Load()
	if m == nil {
		return ""
	}
	return m.Path()
}

// stat is the content of /dc/.dc/stat.
func (n *Node) stat(ctx context.Context) ([]synth.Pair, error) {
	pairs := []synth.Pair{{Key: "cluster", Value: n.id.Cluster}, {Key: "node", Value: n.id.Name}, {Key: "version", Value: Version + " " + Commit}}
	st, err := n.meta.ClusterStatus(dc.WithPrincipal(ctx, dc.System(n.id.Node))) // it needs no login
	if err != nil {
		return nil, err
	}
	up := 0
	for _, node := range st.Nodes {
		if node.State == "up" {
			up++
		}
		pairs = append(pairs, synth.Pair{Key: "node." + node.Name, Value: fmt.Sprintf("%s %s free %d of %d", node.State, node.Address, node.FreeBytes, node.TotalBytes)})
	}
	for _, g := range st.Groups {
		pairs = append(pairs, synth.Pair{Key: "group." + g.Name, Value: fmt.Sprintf("leader %s term %d replicas %d", dc.NodeID(g.Leader), g.Term, len(g.Replicas))})
	}
	return append(pairs, synth.Pair{Key: "nodes_up", Value: up}), nil
}
