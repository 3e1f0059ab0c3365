package service

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc/retry"
	"missingos/srv/tree"
)

// learnFrom is how many members a node asks for the record of the last backup when it starts.
const learnFrom = 3

// LearnLast returns a loop that gives a member the record of the last backup, if it has joined or was down since. The
// record would otherwise be lost when all nodes are replaced in turn. The loop ends when a node has answered.
func (c *Coordinator) LearnLast(m *Member) tree.Loop {
	return func(ctx context.Context) {
		backoff := retry.Backoff{First: 200 * time.Millisecond, Max: 5 * time.Minute}
		for !c.env.Worker && backoff.Wait(ctx) {
			oldest := slices.DeleteFunc(c.upMembers(), func(n tree.Member) bool { return n.ID == c.env.Node })
			if len(oldest) == 0 {
				continue
			}
			answers, _ := tree.Gather[cutpb.LastReply](ctx, c.env.Fanout, tree.Call{
				Method: cutpb.Member_Last_FullMethodName, Request: &cutpb.LastRequest{},
				Nodes: oldest[:min(len(oldest), learnFrom)],
			})
			for _, a := range answers {
				if err := m.last.learn(a.Reply.Record); err != nil {
					c.env.Log.Warn("cannot save the record of the last backup", "err", err)
				}
			}
			if len(answers) > 0 {
				return
			}
		}
	}
}

// learn keeps a record if it is later than this node's. It may be nil.
func (f *recordFile) learn(record *cutpb.Record) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	if record.GetTimeMs() <= f.get().GetTimeMs() {
		return nil
	}
	dir, made := filepath.Dir(f.path), time.UnixMilli(record.TimeMs)
	if info, err := os.Stat(dir); err == nil && info.ModTime().After(made) {
		made = info.ModTime()
	}
	if err := f.setLocked(record); err != nil {
		return err
	}
	return os.Chtimes(dir, made, made) // the time of the directory tells whether the cluster is still being backed up
}
