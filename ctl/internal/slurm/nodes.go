package slurm

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"missingos/srv/dc/work"
)

const (
	clusterName      = "dc"
	partitionLabel   = "partition"
	defaultPartition = "main"
)

// A node is a machine that runs tasks.
type node struct {
	name               string
	state              string // work.NodeUp, work.NodeDraining or work.NodeDown
	capacity, reserved work.Amount
	labels             map[string]string
	gpus               []work.NodeGPU // those that are held, by jobs that the caller may read
}

// label returns "" for a label that the node lacks.
func (n *node) label(name string) string { return n.labels[name] }

func (n *node) partition() string { return cmp.Or(n.label(partitionLabel), defaultPartition) }

// nodes returns the nodes of the cluster, sorted by name.
func (e *Env) nodes(ctx context.Context) ([]node, error) {
	path, err := e.path(".dc/nodes.json")
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(path)
	lines, err := decodeLines[work.NodeLine](text, e.explain(err))
	if err != nil {
		return nil, err
	}
	byName := map[string]node{}
	for _, l := range lines {
		// The scheduler remembers nodes that have left the cluster, and another node can have taken such a name.
		if _, taken := byName[l.Name]; l.State == work.NodeDown && (taken || e.hasLeft(l.Name)) {
			continue
		}
		byName[l.Name] = node{l.Name, l.State, l.Capacity.Amount(), l.Reserved.Amount(), l.Labels, l.GPUs}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b node) int { return cmp.Compare(a.name, b.name) }), ctx.Err()
}

func (e *Env) hasLeft(node string) bool {
	mount, _ := e.Mount()
	if _, err := os.Stat(filepath.Join(mount, "nodes", node)); !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	_, err := os.Stat(filepath.Join(mount, "nodes")) // a task with mounts may not have it
	return err == nil
}
