package recovery

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	"missingos/storage/machine/data"
	"missingos/storage/machine/job"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/lock"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

// The kinds of descriptors.
const (
	kindTable = "table"
	kindTopic = "topic"
)

var machines = map[string]func() storage.Machine{
	dc.KindMeta: meta.New, dc.KindLock: lock.New, dc.KindJobs: job.New,
	dc.KindData: data.New, dc.KindKV: kv.New, dc.KindTopic: topic.New,
}

// Machine gives the state machine of a kind of group, or nil if the kind is unknown.
func Machine(kind string) storage.Machine {
	if newMachine := machines[kind]; newMachine != nil {
		return newMachine()
	}
	return nil
}

// edit computes the changes that make the forced groups agree with the others, and finds out what is lost.
func (p *Plan) edit(ctx context.Context) error {
	floor := p.floor()
	tables, topics := p.named(kindTable, p.tableGroups()), p.named(kindTopic, p.topicGroups())
	for _, g := range p.groups {
		if !g.forced() {
			continue
		}
		id, all := dc.GroupID(g.Id), p.states(g.Kind)
		switch g.Kind {
		case dc.KindLock:
			g.holds = []string{"/dc/lock"}
			p.change(g, func(tx storage.Tx) { lock.Recover(tx, floor) })
		case dc.KindJobs:
			g.holds = []string{"/dc/jobs"}
			if err := p.askWorkers(ctx); err != nil {
				return err
			}
			p.change(g, func(tx storage.Tx) {
				job.Recover(tx, floor)
				p.recordVolumes(tx)
				p.recordDoubtfulVolumes(tx, floor, g.outcome)
			})
		case dc.KindTopic:
			g.holds = heldBy(g, topics)
			p.change(g, func(tx storage.Tx) { topic.Recover(tx, id, all, floor) })
		case dc.KindKV:
			g.holds = heldBy(g, tables)
			p.change(g, func(tx storage.Tx) { p.noteTakenRanges(g, tables, kv.Recover(tx, id, all, floor)) })
		case dc.KindMeta:
			g.holds = []string{"the names, owners and modes of tables and topics", "the certificate authority"}
			if rules := p.newestRules(); rules != nil {
				g.holds = append(g.holds, "users, groups and secrets")
				p.Report.Mode = map[bool]string{false: "open", true: "enforce"}[rules.Enforce]
			}
		case dc.KindData:
		default:
			return dc.Errorf(dc.Unsupported, "recover", g.Name, "this version of dcd does not know groups of its kind")
		}
	}
	if p.groups[0].forced() {
		p.meta = p.metaChange(floor, slices.Concat(byKey(tables), byKey(topics)))
	}
	return p.editFiles(ctx, floor)
}

// floor is above all counters, even if this machine's clock is behind the logs.
func (p *Plan) floor() uint64 {
	latest := p.now.UnixMilli()
	for _, g := range p.groups {
		latest = max(latest, g.best.GetClockMs())
	}
	return dc.CounterFloor(time.UnixMilli(latest + 1))
}

func (p *Plan) change(g *group, edit func(storage.Tx)) {
	g.changes = storage.Changes(g.state, p.now.UnixMilli(), edit)
}

func (p *Plan) states(kind string) (all []storage.GroupState) {
	for _, g := range p.groups {
		if g.Kind == kind {
			all = append(all, storage.GroupState{Reader: g.state, Group: dc.GroupID(g.Id), Forced: g.forced()})
		}
	}
	return all
}

// tableGroups gives the groups that each table is known to be in, its home first.
func (p *Plan) tableGroups() map[uint64][]uint64 {
	in := map[uint64][]uint64{}
	for _, g := range p.states(dc.KindKV) {
		for id, t := range kv.Tables(g, 0) {
			if !t.Dropped {
				in[id] = slices.Concat(in[id], []uint64{cmp.Or(t.Home, uint64(g.Group)), uint64(g.Group)}, t.Members)
			}
		}
	}
	return in
}

// topicGroups is the same for topics.
func (p *Plan) topicGroups() map[uint64][]uint64 {
	in := map[uint64][]uint64{}
	for _, g := range p.states(dc.KindTopic) {
		for id, settings := range topic.Topics(g) {
			in[id] = slices.Concat(settings.GetGroups(), in[id], []uint64{uint64(g.Group)})
		}
	}
	return in
}

// A named is a table or a topic.
type named struct {
	*dcpb.MetaDescriptor
	groups  []uint64
	added   bool   // meta has lost its descriptor
	trashed string // its name in the trash
}

func (n named) path() string {
	name := n.Name
	if n.trashed != "" {
		name = ".dc/trash/" + n.trashed
	}
	if n.Kind == kindTable {
		return "/dc/kv/" + name
	}
	return "/dc/topics/" + name
}

// named lists the tables or topics by id. If meta is forced, one that it has no name for gets a new one, and is root's.
func (p *Plan) named(kind string, groups map[uint64][]uint64) map[uint64]named {
	all := map[uint64]named{}
	for _, d := range meta.Descriptors(p.groups[0].state, kind) {
		all[d.Id] = named{
			MetaDescriptor: &dcpb.MetaDescriptor{Kind: kind, Name: d.Name, Id: d.Id, Dropping: d.Dropping},
			groups:         slices.Concat(groups[d.Id], d.Trash.GetGroups(), []uint64{d.Group}),
			trashed:        d.Trash.GetEntry(),
		}
	}
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		if _, ok := all[id]; ok || !p.groups[0].forced() {
			continue
		}
		all[id] = named{groups: groups[id], added: true, MetaDescriptor: &dcpb.MetaDescriptor{
			Kind: kind, Name: fmt.Sprint("recovered-", id), Id: id, Group: groups[id][0],
			CreatedMs: p.now.UnixMilli(), Mode: 0o700,
		}}
		p.Report.Unnamed = append(p.Report.Unnamed, all[id].path())
	}
	return all
}

func heldBy(g *group, all map[uint64]named) (paths []string) {
	for _, n := range all {
		if (!n.Dropping || n.trashed != "") && slices.Contains(n.groups, g.Id) {
			paths = append(paths, n.path())
		}
	}
	slices.Sort(paths)
	return paths
}

func (p *Plan) noteTakenRanges(g *group, tables map[uint64]named, taken []uint64) {
	for _, id := range taken {
		if t, ok := tables[id]; ok && g.outcome != Lost {
			p.Report.Incomplete = append(p.Report.Incomplete, t.path())
		}
	}
}

// newestRules returns the latest mode and policy that a survivor has heard of, or nil if the cluster never had users.
func (p *Plan) newestRules() (newest *dcpb.AuthRules) {
	for _, m := range p.members {
		if m.survey.Rules.GetVersion() > newest.GetVersion() {
			newest = m.survey.Rules
		}
	}
	return newest
}

// metaChange removes the lost nodes, and places each group on survivors, among them the one that it goes on from.
func (p *Plan) metaChange(floor uint64, descriptors []named) *recoverypb.MetaChange {
	c := &recoverypb.MetaChange{Map: proto.CloneOf(p.known), LastNode: p.record.LastNode, LastDescriptor: floor}
	for _, n := range c.Map.Nodes {
		n.Removed = !p.survives(dc.NodeID(n.Id)) && !p.keepsWorker(n)
	}
	for i, rec := range c.Map.Groups {
		c.LastGroup = max(c.LastGroup, rec.Id)
		if g := p.groups[i]; g.best != nil || g.forced() {
			rec.Nodes = slices.DeleteFunc(rec.Nodes, func(n uint64) bool { return !p.survives(dc.NodeID(n)) })
			rec.Nodes = slices.Compact(slices.Sorted(slices.Values(append(rec.Nodes, uint64(p.holder(g))))))
			rec.Bootstrap = 0
		}
	}
	c.Rules = p.newestRules()
	for _, m := range p.members {
		for _, r := range m.survey.Replicas {
			c.LastGroup = max(c.LastGroup, r.Group)
		}
	}
	for _, d := range descriptors {
		if d.added {
			c.Descriptors = append(c.Descriptors, d.MetaDescriptor)
		}
	}
	return c
}
