package recovery

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
	"missingos/storage/block"
)

const (
	askAtOnce = 256
	// A follower names its leader for two seconds after that has stopped, so the survey is repeated a few times.
	settleTries = 6
	settlePause = time.Second
)

// survey finds the survivors and judges the groups, once no group that has to be forced still hears a leader.
func (p *Plan) survey(ctx context.Context) error {
	if err := p.openLocal(); err != nil {
		return err
	}
	for try := 1; ; try++ {
		if err := p.discover(ctx); err != nil {
			return err
		}
		err := p.checkLeaderless()
		if err == nil || try == settleTries {
			return err
		}
		if !retry.Sleep(ctx, settlePause) {
			return dc.Wrap(ctx.Err(), "recover", "")
		}
		for _, m := range p.members {
			m.survey = nil
		}
	}
}

// disksWait is how long the disks of this node have to open.
const disksWait = 5 * time.Minute

func (p *Plan) openLocal() error {
	store, err := block.OpenSet(block.SetConfig{
		Config: block.Config{Dir: filepath.Join(p.cfg.Local.Dir(), "blocks"), Node: p.self},
		Owner:  block.Owner(p.cfg.Local.Identity().Cluster, p.self), OpenWait: disksWait, Idle: true,
	})
	if err != nil {
		return err
	}
	for _, d := range store.Disks() {
		if !d.State.Working() {
			p.cfg.Progress("warning: the disk " + d.Dir + " is " + string(d.State) + ", so its blocks count as lost")
		}
	}
	has := func(_ context.Context, blocks []file.BlockID) ([]bool, error) {
		found := make([]bool, len(blocks))
		for i, id := range blocks {
			_, found[i] = store.Size(id)
		}
		return found, nil
	}
	p.members[p.self] = &member{Survivor: p.cfg.Local, has: has, close: store.Close}
	return nil
}

// discover asks all nodes that any survivor knows of. The latest map may be on any of them, or only in the log of meta.
func (p *Plan) discover(ctx context.Context) error {
	var stored *dcpb.MetaMap
	for {
		if err := p.surveyMembers(ctx); err != nil {
			return err
		}
		p.mergeMaps(stored)
		if unasked := p.unasked(); len(unasked) > 0 {
			if err := p.ask(ctx, unasked); err != nil {
				return err
			}
			continue
		}
		p.judgeGroups(ctx)
		if stored != nil {
			return nil
		}
		if len(p.groups) == 0 {
			return dc.Errorf(dc.NotFound, "recover", p.cfg.Local.Dir(),
				"the node has no map of the cluster: run this on another survivor")
		}
		stored = meta.StoredMap(p.groups[0].state)
	}
}

func (p *Plan) surveyMembers(ctx context.Context) error {
	var all errgroup.Group
	all.SetLimit(askAtOnce)
	for _, m := range p.members {
		if m.survey == nil {
			all.Go(func() (err error) { m.survey, err = m.Survey(ctx); return err })
		}
	}
	return all.Wait()
}

// mergeMaps takes the records of the survivors' latest map, and from the others and stored those that it lacks. Of a
// group it takes the latest record, since an interrupted recovery may have moved meta to a node that no map names.
func (p *Plan) mergeMaps(stored *dcpb.MetaMap) {
	var all []*dcpb.MetaMap
	for _, n := range p.survivors() {
		all = append(all, p.members[n].survey.Map)
	}
	slices.SortStableFunc(all, func(a, b *dcpb.MetaMap) int { return cmp.Compare(a.Version, b.Version) })
	nodes, groups := map[uint64]*dcpb.MetaMapNode{}, map[uint64]*dcpb.MetaMapGroup{}
	for _, m := range append([]*dcpb.MetaMap{stored}, all...) {
		for _, n := range m.GetNodes() {
			nodes[n.Id] = n
		}
		for _, g := range m.GetGroups() {
			if g.Version >= groups[g.Id].GetVersion() {
				groups[g.Id] = g
			}
		}
	}
	p.known = &dcpb.MetaMap{Version: all[len(all)-1].Version, Nodes: byKey(nodes), Groups: byKey(groups)}
}

func byKey[K cmp.Ordered, V any](m map[K]V) (values []V) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[k])
	}
	return values
}

func (p *Plan) survivors() []dc.NodeID { return slices.Sorted(maps.Keys(p.members)) }

func (p *Plan) survives(n dc.NodeID) bool { return p.members[n] != nil }

// shutOut tells whether an earlier recovery, finished or not, has shut n out on some survivor.
func (p *Plan) shutOut(n dc.NodeID) bool {
	for _, m := range p.members {
		if m.survey.Record.Excludes(uint64(n)) {
			return true
		}
	}
	return false
}

// keepsWorker tells whether a node is a worker that stays in the cluster. Workers hold no replica or block, so they
// are no survivors. One is lost only if the operator says so.
func (p *Plan) keepsWorker(rec *dcpb.MetaMapNode) bool {
	return rec.Worker && !rec.Removed && !p.shutOut(dc.NodeID(rec.Id)) && !p.namedLost(rec)
}

func (p *Plan) namedLost(rec *dcpb.MetaMapNode) bool {
	return slices.Contains(p.cfg.Lost, rec.Name) || slices.Contains(p.cfg.Lost, dc.NodeID(rec.Id).String())
}

func (p *Plan) unasked() (nodes []*dcpb.MetaMapNode) {
	for _, rec := range p.known.Nodes {
		if n := dc.NodeID(rec.Id); !rec.Removed && !p.survives(n) && p.lost[n] == nil && !p.keepsWorker(rec) {
			nodes = append(nodes, rec)
		}
	}
	return nodes
}

// ask sorts nodes into survivors and lost ones.
func (p *Plan) ask(ctx context.Context, nodes []*dcpb.MetaMapNode) error {
	var mu sync.Mutex
	var all errgroup.Group
	all.SetLimit(askAtOnce)
	found := map[dc.NodeID]*member{}
	for _, rec := range nodes {
		n := dc.NodeID(rec.Id)
		all.Go(func() error {
			reason, err := p.whyLost(ctx, rec)
			var m *member
			if err == nil && reason == "" {
				m, err = connect(p.cfg.Local.Identity(), n, rec.Address)
			}
			mu.Lock()
			defer mu.Unlock()
			if m != nil {
				found[n] = m
			} else if err == nil {
				p.lost[n] = &Node{ID: n.String(), Name: rec.Name, Address: rec.Address, Reason: reason}
			}
			return err
		})
	}
	err := all.Wait()
	maps.Copy(p.members, found)
	return err
}

// whyLost gives the reason for which a node counts as lost, or "" for a survivor.
func (p *Plan) whyLost(ctx context.Context, rec *dcpb.MetaMapNode) (reason string, err error) {
	n := dc.NodeID(rec.Id)
	if p.shutOut(n) {
		return "shut out by an earlier recovery", nil
	}
	if rec.Worker {
		return "a worker that --lost names", nil
	}
	named := p.namedLost(rec)
	err = knock(ctx, p.cfg.Local.Identity(), n, rec.Address)
	switch silent := errors.As(err, new(silence)); {
	case ctx.Err() != nil:
		return "", dc.Wrap(ctx.Err(), "recover", "")
	case err == nil && named:
		return "", dc.Errorf(dc.Busy, "recover", "",
			"node %s (%s) is not lost: it answers at %s; stop it for good, or leave it out of --lost",
			n, rec.Name, rec.Address)
	case err == nil:
		return "", nil
	case named, silent && p.cfg.Lost == nil:
		return err.Error(), nil
	case silent:
		return "", dc.Errorf(dc.Unavailable, "recover", "",
			"node %s (%s) does not answer at %s: %w; start its daemon, or add it to --lost", n, rec.Name, rec.Address,
			err)
	}
	return "", dc.Errorf(dc.Denied, "recover", "",
		"something answers at %s, the address of node %s (%s), but: %w; if that node is lost, name all lost nodes "+
			"with --lost", rec.Address, n, rec.Name, err)
}

func (p *Plan) judgeGroups(ctx context.Context) {
	groups := map[uint64]*group{}
	for _, rec := range p.known.Groups {
		groups[rec.Id] = &group{MetaMapGroup: rec}
	}
	for _, n := range p.survivors() {
		for _, r := range p.members[n].survey.Replicas {
			if g := groups[r.Group]; g != nil {
				g.replicas = append(g.replicas, r)
			}
		}
	}
	p.groups = byKey(groups)
	for _, g := range p.groups {
		g.judge(p.survives)
		g.state = newReader(ctx, g, p.members[p.holder(g)])
	}
}

// holder gives the node from whose replica a group goes on.
func (p *Plan) holder(g *group) dc.NodeID {
	if g.best == nil {
		return p.self
	}
	return dc.NodeID(g.best.Id.Node)
}

// checkLeaderless fails if a group that would be forced has a leader, which must then be on a node that counts as lost.
func (p *Plan) checkLeaderless() error {
	for _, g := range p.groups {
		for _, r := range g.replicas {
			if g.forced() && r.Leader != 0 {
				return dc.Errorf(dc.Busy, "recover", "",
					"node %s is not lost: %s hears it as the leader of %s; repair the network instead",
					dc.NodeID(r.Leader), dc.NodeID(r.Id.Node), g.Name)
			}
		}
	}
	return nil
}
