package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/tree"
)

const (
	// pauseTimeout leaves the rest of pauseLimit for Resume to arrive.
	pauseTimeout = pauseLimit * 4 / 5
	// silentWait is how long a cut waits for a node that does not answer and is not known to be down. Such a node may
	// be deleting its copies of blocks.
	silentWait = 15 * time.Second
	// maxNamed is how many nodes an error names.
	maxNamed = 5
)

// An attempt is one try to make a cut. See docs/design/backup.md#the-cut.
type attempt struct {
	env    *tree.Env
	cut    uint64
	number uint32

	nodes   []tree.Member // that have a lease
	leaders []tree.Member
}

// makeCut makes attempts until one succeeds.
func (c *Coordinator) makeCut(ctx context.Context, id uint64) (cut *openCut, err error) {
	began, number := time.Now(), uint32(0)
	err = persist(ctx, func() (final bool, err error) {
		number++
		a := &attempt{env: c.env, cut: id, number: number}
		if cut, err = a.run(ctx, time.Since(began) < silentWait); err != nil {
			c.env.Log.Debug("no backup cut", "attempt", number, "err", err)
		}
		return errors.Is(err, dc.Unsupported) || errors.Is(err, dc.Busy), err
	})
	if dc.KindOf(err) == dc.Unavailable {
		err = dc.Errorf(dc.Unavailable, "backup", "",
			"no consistent cut in %d attempts (see dcctl status): %w", number, err)
	}
	return cut, err
}

func (a *attempt) run(ctx context.Context, needAll bool) (*openCut, error) {
	if err := a.open(ctx, needAll); err != nil {
		return nil, err
	}
	if err := a.pause(ctx); err != nil {
		return nil, err
	}
	// All leaders are paused now. This is the instant of the cut.
	cut := &openCut{
		Cut:     &cutpb.Cut{Id: a.cut, Cluster: a.env.Cluster, Version: a.env.Version, TimeMs: a.env.Now().UnixMilli()},
		sources: map[dc.GroupID]*source{},
	}
	if err := a.mark(ctx, cut); err != nil {
		return nil, err
	}
	a.hold(ctx, cut)
	return cut, nil
}

func unavailable(format string, args ...any) error {
	return dc.Errorf(dc.Unavailable, "", "", format, args...)
}

// open gives every node a lease and finds the leaders. It spares the cluster a pause that could not succeed.
func (a *attempt) open(ctx context.Context, needAll bool) error {
	led := map[uint64]bool{}
	req := &cutpb.CutRequest{Cut: a.cut, Attempt: a.number}
	call := tree.Call{Method: cutpb.Member_Open_FullMethodName, Request: req, Nodes: holders(a.env)}
	missing := tree.Each(ctx, a.env.Fanout, call, func(n tree.Member, reply *cutpb.OpenReply) {
		a.nodes = append(a.nodes, n)
		if len(reply.Leads) > 0 {
			a.leaders = append(a.leaders, n)
		}
		for _, g := range reply.Leads {
			led[g] = true
		}
	})
	var silent error
	for _, m := range missing {
		switch {
		case errors.Is(m.Err, dc.Unsupported):
			return dc.Errorf(dc.Unsupported, "backup", "",
				"node %s runs a version before 0.12; upgrade all nodes first", m.Node.Name)
		case errors.Is(m.Err, dc.Busy):
			return m.Err
		case needAll && !m.Node.Down:
			silent = unavailable("node %s does not answer: %v", m.Node.Name, m.Err)
		}
	}
	if !led[uint64(dc.MetaGroup)] {
		return noLeader(dc.KindMeta, missing)
	}
	for _, g := range a.env.Map().Groups {
		if !led[g.Id] {
			return noLeader(g.Name, missing)
		}
	}
	return silent
}

// noLeader names some of the nodes that did not answer, because the leader may be among them.
func noLeader(group string, missing []tree.Missing) error {
	if len(missing) == 0 {
		return unavailable("group %s has no leader", group)
	}
	names := strings.Join(tree.Names(missing[:min(len(missing), maxNamed)]), ", ")
	if len(missing) > maxNamed {
		names += fmt.Sprintf(" and %d more", len(missing)-maxNamed)
	}
	return unavailable("group %s has no leader; no answer from %s", group, names)
}

func (a *attempt) pause(ctx context.Context) error {
	_, missing := tree.Gather[cutpb.Empty](ctx, a.env.Fanout, tree.Call{
		Method: cutpb.Member_Pause_FullMethodName, Request: &cutpb.CutRequest{Cut: a.cut, Attempt: a.number},
		Nodes: a.leaders, Timeout: pauseTimeout, AtMostOnce: true,
	})
	if len(missing) == 0 {
		return nil
	}
	a.resume(context.WithoutCancel(ctx), true, pauseLimit)
	return unavailable("node %s did not pause its groups: %v", missing[0].Node.Name, missing[0].Err)
}

func (a *attempt) resume(
	ctx context.Context, abandon bool, timeout time.Duration,
) ([]tree.Answer[cutpb.ResumeReply], []tree.Missing) {
	return tree.Gather[cutpb.ResumeReply](ctx, a.env.Fanout, tree.Call{
		Method:  cutpb.Member_Resume_FullMethodName,
		Request: &cutpb.ResumeRequest{Cut: a.cut, Attempt: a.number, Abandon: abandon},
		Nodes:   a.leaders, Timeout: timeout, AtMostOnce: true,
	})
}

// mark resumes the leaders and fills in the groups of the cut. Each group that meta has at its marker must have one.
func (a *attempt) mark(ctx context.Context, cut *openCut) error {
	answers, missing := a.resume(ctx, false, slowCallTimeout)
	why := "its leader has changed"
	if len(missing) > 0 {
		why = fmt.Sprintf("node %s: %v", missing[0].Node.Name, missing[0].Err)
	}
	listed := []*cutpb.Group{{Id: uint64(dc.MetaGroup), Name: dc.KindMeta}} // to name it if it has no marker
	marked, failed := map[uint64]*cutpb.Group{}, map[uint64]string{}
	for _, answer := range answers {
		for _, g := range answer.Reply.Marked {
			marked[g.Id] = g
			cut.sources[dc.GroupID(g.Id)] = &source{nodes: []dc.NodeID{answer.Node.ID}}
		}
		for g, text := range answer.Reply.Failed {
			failed[g] = text
		}
		if len(answer.Reply.Listed) > 0 {
			listed, cut.Secret, cut.SecretKeys = answer.Reply.Listed, answer.Reply.Secret, answer.Reply.SecretKeys
		}
	}
	for _, g := range listed {
		m := marked[g.Id]
		if m == nil {
			return unavailable("group %s did not commit its marker: %s", g.Name, cmp.Or(failed[g.Id], why))
		}
		group := &cutpb.Group{
			Id: g.Id, Name: g.Name, Kind: g.Kind,
			Index: m.Index, Term: m.Term, ClockMs: m.ClockMs, SizeBytes: m.SizeBytes,
		}
		cut.Groups, cut.sources[dc.GroupID(g.Id)].group = append(cut.Groups, group), group
	}
	if len(marked) != len(listed) || len(cut.Secret) == 0 { // only while the cluster is being founded
		return unavailable("meta does not list all %d groups yet", len(marked))
	}
	return nil
}

// hold has the followers keep the states too, so that the backup survives the loss of a leader.
func (a *attempt) hold(ctx context.Context, cut *openCut) {
	call := tree.Call{
		Method:  cutpb.Member_Hold_FullMethodName,
		Request: &cutpb.HoldRequest{Cut: a.cut, Attempt: a.number, Groups: cut.Groups},
		Nodes:   a.nodes, Timeout: holdWait + tree.NodeTimeout,
	}
	tree.Each(ctx, a.env.Fanout, call, func(n tree.Member, reply *cutpb.HoldReply) {
		cut.nextBlocks = append(cut.nextBlocks, reply.NextBlock)
		for _, g := range reply.Held {
			if s := cut.sources[dc.GroupID(g)]; s != nil && !slices.Contains(s.nodes, n.ID) {
				s.nodes = append(s.nodes, n.ID)
			}
		}
	})
	for _, s := range cut.sources {
		s.prefer(a.env.Node)
	}
}
