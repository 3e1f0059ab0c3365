package meta

import (
	"context"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// unsaid is what a node runs that does not say so when it joins.
var unsaid = dc.Version{0, 2, 0}

// checkVersion refuses a node that may not know what the cluster writes: one that is older than the format version or,
// without one, older than what all members have registered.
func (t *term) checkVersion(ctx context.Context, op, version string) error {
	mine, ok := dc.ParseVersion(dc.RunningVersion(version))
	if version == "" {
		mine, ok = unsaid, true
	}
	if !ok {
		return nil
	}
	return t.replica.View(ctx, func(r storage.Reader) error {
		if format, finalized := dc.ParseVersion(meta.Format(r)); finalized {
			if mine.Before(format) {
				return dc.Errorf(dc.Unsupported, op, "", "this node runs version %s, but the cluster is finalized "+
					"and writes the formats of %s: install %s on it", mine, format, format)
			}
			return nil
		}
		for n := range meta.Nodes(r) { // nearly always the first node settles it
			v, says := dc.ParseVersion(n.Version)
			if says && n.State == command.MetaNode_STATE_ACTIVE && !mine.Before(v) {
				return nil
			}
		}
		if lowest, ok := lowestVersion(meta.Nodes(r)); ok && mine.Before(lowest) {
			return dc.Errorf(dc.Unsupported, op, "",
				"this node runs version %s, but all others run %s or later and may write formats that it cannot "+
					"read: install %s on it", mine, lowest, lowest)
		}
		return nil
	})
}

// lowestVersion is the oldest version that a member runs, as far as they have said.
func lowestVersion(nodes func(func(*command.MetaNode) bool)) (lowest dc.Version, ok bool) {
	for n := range nodes {
		if v, says := dc.ParseVersion(n.Version); says && n.State == command.MetaNode_STATE_ACTIVE && (!ok || v.Before(lowest)) {
			lowest, ok = v, true
		}
	}
	return lowest, ok
}
