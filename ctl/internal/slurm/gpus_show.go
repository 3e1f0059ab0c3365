package slurm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc/ranges"
	"missingos/srv/dc/work"
)

// heldGPUs writes a count and the numbers that are known, as gpu:2(IDX:0-1).
func heldGPUs(count int64, numbers []uint32) string {
	return fmt.Sprintf("gpu:%d(IDX:%s)", count, cmp.Or(ranges.Numbers(numbers), "N/A"))
}

func (n *node) gresUsed() string {
	if n.capacity[work.GPU] == 0 {
		return orNull("")
	}
	var numbers []uint32
	for _, g := range n.gpus {
		numbers = append(numbers, g.Number)
	}
	return heldGPUs(n.reserved[work.GPU], numbers)
}

// addNodeDetails adds the lines of scontrol -d. Nodes on which the job has the same GPUs share one.
func (r jobRow) addNodeDetails(lines *record) {
	var kinds []string
	nodes := map[string][]string{}
	for i, name := range r.nodes {
		gres := strings.TrimPrefix(strings.TrimPrefix(r.gpusPerNode(), "gres:"), "N/A")
		if i < len(r.gpus) && len(r.gpus[i]) > 0 {
			gres = heldGPUs(r.job.Need.GPU, r.gpus[i])
		}
		if nodes[gres] = append(nodes[gres], name); !slices.Contains(kinds, gres) {
			kinds = append(kinds, gres)
		}
	}
	for _, gres := range kinds {
		lines.addf("  Nodes=%s Mem=%d GRES=%s", ranges.Fold(nodes[gres]), r.memoryPerNode(), gres)
	}
}
