package control

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// sums tells of all groups together what statfs does, and whether that is as of now.
func (f *Files) sums(ctx context.Context) ([]synth.Pair, error) {
	sp, err := f.cfg.Node.Space(ctx)
	return []synth.Pair{
		{Key: "files", Value: sp.Inodes},
		{Key: "bytes", Value: sp.Used},
		{Key: "free_bytes", Value: sp.Free},
		{Key: "groups", Value: sp.Groups},
		{Key: "groups_silent", Value: sp.Silent},
	}, err
}

var oneColumn = strings.NewReplacer("\t", "%09", "\n", "%0A")

// listLocks gives a line a lock. Columns, by tabs: path, held or waiting, exclusive or shared, node, pid, flock or
// fcntl, bytes, inode.
func (f *Files) listLocks(ctx context.Context) ([]byte, error) {
	all, err := f.cfg.Node.Locks(dc.WithPrincipal(ctx, f.caller(ctx)))
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	for _, l := range all {
		if l.Start >= f.cfg.OwnLocks {
			continue
		}
		state, mode, call, end := "held", "shared", "fcntl", ""
		if l.Waiting {
			state = "waiting"
		}
		if l.Exclusive {
			mode = "exclusive"
		}
		if l.Flock {
			call = "flock"
		}
		if l.End != file.LockEnd {
			end = strconv.FormatUint(l.End, 10)
		}
		fmt.Fprintf(&b, "%s\t%s\t%s\t%s\t%d\t%s\t%d-%s\t%d\n",
			cmp.Or(oneColumn.Replace(l.Path), "?"), state, mode, l.Node, l.PID, call, l.Start, end, uint64(l.Ino))
	}
	return b.Bytes(), nil
}

// cacheFiles are .dc/cache and its twin. Every directory has them, for tasks that see only a part of the tree.
func (f *Files) cacheFiles(key string, listed bool) []synth.Named {
	files := synth.StatusFiles("cache", key+"/cache", f.cacheStatus)
	for i := range files {
		files[i].Hidden = !listed
	}
	return files
}

func (f *Files) cacheStatus(context.Context) ([]synth.Pair, error) {
	var s file.CacheStatus
	if f.cfg.Cache != nil {
		s = f.cfg.Cache.Status()
	}
	return []synth.Pair{
		{Key: "limit_bytes", Value: s.LimitBytes},
		{Key: "bytes", Value: s.Bytes},
		{Key: "blocks", Value: s.Blocks},
		{Key: "pending_bytes", Value: s.PendingBytes},
		{Key: "hit_bytes", Value: s.HitBytes},
		{Key: "miss_bytes", Value: s.MissBytes},
		{Key: "dropped_bytes", Value: s.DroppedBytes},
		{Key: "errors", Value: s.Errors},
	}, nil
}

func (f *Files) writebackStats(ctx context.Context) ([]synth.Pair, error) {
	var s file.WritebackStats
	var failed []string
	if f.cfg.Writeback != nil {
		s, failed = f.cfg.Writeback.Stats(), f.cfg.Writeback.FailedTrees(dc.WithPrincipal(ctx, f.caller(ctx)))
	}
	return []synth.Pair{
		{Key: "changes", Value: s.Changes},
		{Key: "pending", Value: s.Pending},
		{Key: "lost", Value: s.Lost},
		{Key: "batches", Value: s.Batches},
		{Key: "recalls", Value: s.Recalls},
		{Key: "inodes", Value: s.Inodes},
		{Key: "failed", Value: failed},
	}, nil
}
