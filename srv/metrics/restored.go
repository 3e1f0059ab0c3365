package metrics

import (
	"context"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/metrics/history"
	"missingos/srv/tree"
)

// This file finds the samples of the cluster that this one was restored from. No record of its nodes is left, so their
// names are those of the copies.

// oldNames has the names with copies from before the restore. No such copy can be added later.
type oldNames struct {
	mu        sync.Mutex
	listed    bool
	unchecked []string // names of the archive
	found     []string
}

// restoredMs returns when the cluster was restored, or 0 if it was not.
func (s *Service) restoredMs() int64 {
	if _, hasFirstNode := s.env.Directory.Member(1); hasFirstNode {
		return 0
	}
	if nodes := s.env.Map().GetNodes(); len(nodes) > 0 {
		return nodes[0].JoinedMs
	}
	return 0
}

// nodesBeforeRestore returns the names under which the old cluster may have left selected samples.
func (q *selector) nodesBeforeRestore(ctx context.Context, sel history.Selection) []string {
	restored := q.s.restoredMs()
	if restored == 0 || sel.Min >= restored || q.copiesFailed {
		return nil
	}
	if q.s.env.Worker {
		q.warn("a worker cannot read the history from before the restore; ask on a full member")
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, copiesTimeout)
	defer cancel()
	names, err := q.s.findOldNames(ctx, restored)
	if err != nil {
		q.warn("the history from before the restore may be incomplete: " + err.Error())
	}
	return slices.DeleteFunc(names, func(name string) bool { return !mayHave(name, !q.s.wasMember(name), sel) })
}

// findOldNames goes on where the last call has stopped.
func (s *Service) findOldNames(ctx context.Context, restoredMs int64) (_ []string, err error) {
	old := &s.oldNames
	old.mu.Lock()
	listed, unchecked, found := old.listed, old.unchecked, slices.Clone(old.found)
	old.mu.Unlock()
	if !listed {
		if unchecked, err = s.archive.Nodes(ctx); err != nil {
			return nil, err
		}
	}
	for ; len(unchecked) > 0; unchecked = unchecked[1:] {
		files, failure := s.archive.List(ctx, unchecked[0])
		if err = failure; err != nil {
			break
		}
		for _, f := range files {
			if b, ok := history.ParseBlockName(f.Name); ok && b.First < restoredMs {
				found = append(found, unchecked[0])
				break
			}
		}
	}
	old.mu.Lock()
	defer old.mu.Unlock()
	if !old.listed || len(unchecked) < len(old.unchecked) {
		old.listed, old.unchecked, old.found = true, unchecked, slices.Clone(found)
	}
	return found, err
}

// wasMember tells whether a name was that of a full member before the restore. A restore by 0.15 has not recorded that.
func (s *Service) wasMember(name string) bool {
	groups := s.env.Map().GetGroups()
	return len(groups) > 0 && dc.GroupID(groups[0].Id) == dc.MetaGroup && slices.Contains(groups[0].FormerMembers, name)
}

// An era selects the copies under one name that one node has made.
type era struct {
	tree.Member
	old        bool  // the node was of the old cluster
	restoredMs int64 // 0 in a cluster that was not restored
}

func (e era) has(b history.Block) bool { return e.old == (b.First < e.restoredMs) }
