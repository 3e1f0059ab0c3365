package metrics

import (
	"context"
	"slices"

	"missingos/srv/metrics/history"
)

// nodesBeforeRestore returns the names under which the cluster that this one was restored from may have left selected
// samples. No record of those nodes is left, so the names are those of the copies.
func (q *selector) nodesBeforeRestore(ctx context.Context, sel history.Selection) []string {
	env := q.s.env
	if _, hasFirstNode := env.Directory.Member(1); hasFirstNode || q.copiesFailed {
		return nil
	}
	if nodes := env.Map().GetNodes(); len(nodes) == 0 || sel.Min >= nodes[0].JoinedMs {
		return nil
	}
	if env.Worker {
		q.warn("a worker cannot read the history from before the restore; ask on a full member")
		return nil
	}
	names := q.s.namesAtRestore.Load()
	if names == nil {
		ctx, cancel := context.WithTimeout(ctx, copiesTimeout)
		defer cancel()
		listed, err := q.s.archive.Nodes(ctx)
		if err != nil {
			q.copiesFailed = true
			q.warn("the history from before the restore cannot be read from /dc/data: " + err.Error())
			return nil
		}
		names = &listed
		q.s.namesAtRestore.Store(names)
	}
	return slices.DeleteFunc(slices.Clone(*names), func(name string) bool { return !mayHave(name, false, sel) })
}
