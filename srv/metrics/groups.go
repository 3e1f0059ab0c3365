package metrics

import (
	"context"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
	"missingos/storage"
)

// A groupState is the last reading of a group that this node leads.
type groupState struct {
	term      dc.Term
	applied   dc.Index
	read      bool
	restUntil time.Time

	content
	surveys   map[uint64]survey   // by table or topic
	blocks    *dcpb.DataCareReply // of a data group
	members   []tree.Member       // of the meta group
	tolerance *dcpb.Tolerance     // of the meta group
}

// replicas observes the groups that this node leads, and checks all of which it has a replica.
func (ob *observer) replicas(ctx context.Context, o *observation) {
	led := map[dc.GroupID]*groupState{}
	for _, st := range ob.env.Replicas.Status() {
		if st.Name == "" { // the cluster map does not have it yet
			continue
		}
		ob.checkReplica(o, st)
		ob.checkReplicaProgress(o, st)
		if !st.Leading {
			continue
		}
		g := ob.groups[st.Group]
		if g == nil || g.term != st.Term {
			g = &groupState{term: st.Term}
		}
		led[st.Group] = g
		if began := time.Now(); began.After(g.restUntil) {
			ob.read(ctx, st, g)
			if took := time.Since(began); took > cheap {
				g.restUntil = time.Now().Add(min(restFactor*took, restLimit*ob.cfg.Interval))
			}
		}
		ob.group(ctx, o, st, g)
	}
	ob.groups = led
}

// restLimit is the most intervals by which a reading lags behind.
const restLimit = 6

func (ob *observer) read(ctx context.Context, st tree.ReplicaStatus, g *groupState) {
	switch read := contentReaders[st.Kind]; {
	case st.Kind == dc.KindMeta:
		g.members, g.tolerance = ob.env.Directory.Members(), ob.tolerance(ctx)
	case st.Kind == dc.KindData:
		g.blocks = ob.blockHealth(ctx, st.Group)
	case read != nil && (!g.read || g.applied != st.Applied):
		// Only a group that has changed is read. It is awake then, and can hibernate when the changes end.
		replica, ok := ob.env.Replicas.Local(st.Group)
		var c content
		view := func(r storage.Reader) error { c = read(r, ob.cfg.MaxSeries, ob.env.Now()); return nil }
		if ok && replica.Local(view) == nil {
			g.content, g.applied, g.read = c, st.Applied, true
		}
	}
}

// blockHealth asks this node's leader of a data group what it has in memory. It returns nil if that fails.
func (ob *observer) blockHealth(ctx context.Context, g dc.GroupID) (reply *dcpb.DataCareReply) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		h.Group = uint64(g)
		reply, err = dcpb.NewDataClient(cc).Care(ctx, &dcpb.DataCareRequest{Header: h, NoRecount: true})
		return err
	}
	if ob.env.Client.OnNode(ctx, ob.env.Node, ask) != nil {
		return nil
	}
	return reply
}

func (ob *observer) group(ctx context.Context, o *observation, st tree.ReplicaStatus, g *groupState) {
	o.add(groupReplicas, float64(len(st.Nodes)), st.Name)
	o.add(groupEntries, float64(st.Commit), st.Name)
	o.add(groupTerms, float64(st.Term), st.Name)
	ob.checkVoters(o, st)
	ob.checkTolerance(o, g.tolerance, g.members)
	for _, m := range g.members {
		if m.Down {
			o.add(nodeUp, 0, m.Name)
			ob.raise(o, 0, nodeDown(m.ID, m.Name, "the leader of the meta group does not hear from it"))
		} else {
			o.add(nodeUp, 1, m.Name)
		}
	}
	if g.blocks != nil {
		for _, c := range g.blocks.Copies {
			o.add(blocksCounted, float64(c.Blocks), st.Name, strconv.Itoa(int(c.Copies)))
		}
		o.addCodes(st.Name, g.blocks.Codes)
		o.add(blocksLost, float64(g.blocks.Lost), st.Name)
		o.add(blocksQueued, float64(g.blocks.Queued), st.Name)
		ob.checkBlocks(o, st.Name, g.blocks, ob.env.Map().UnfinishedRestore())
	} else if st.Kind == dc.KindData {
		ob.raise(o, settleTime, notChecked(st.Name, "its leader does not report the health of the blocks", ob.env.Name))
	}
	for _, j := range g.jobs {
		o.add(jobDesired, float64(j.Count), j.Name)
		o.add(jobPending, float64(j.Pending()), j.Name)
		o.add(jobReady, float64(j.Ready), j.Name)
		o.add(jobFailed, float64(j.Failed), j.Name)
	}
	ob.checkJobs(o, g.problems)
	ob.learnNames(ctx, g.kind, g.figures)
	ob.checkDeadMessages(o, g)
	for _, f := range g.figures {
		if name := ob.names[g.kind].byID[f.id]; name != "" {
			o.add(f.family, f.value, append([]string{name, st.Name}, f.labels...)...)
		}
	}
}

// names are those of the tables or topics. An id that has none any more has the empty one.
type names struct {
	byID      map[uint64]string
	restUntil time.Time
}

// learnNames asks the meta group for all names if an id is new. Until it answers, the new figures are not reported.
func (ob *observer) learnNames(ctx context.Context, kind string, figures []figure) {
	n := ob.names[kind]
	unknown := func(f figure) bool { _, ok := n.byID[f.id]; return !ok }
	if !slices.ContainsFunc(figures, unknown) || time.Now().Before(n.restUntil) {
		return
	}
	byID := map[uint64]string{} // only of what this node reports
	for _, f := range figures {
		byID[f.id] = ""
	}
	for _, g := range ob.groups {
		if g.kind == kind {
			for _, f := range g.figures {
				byID[f.id] = ""
			}
		}
	}
	for after := ""; ; {
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		page, err := ob.env.Meta.ListDescriptors(asking, kind, after, dc.MaxScanPage)
		cancel()
		if err != nil {
			n.restUntil = time.Now().Add(ob.cfg.Interval / 2)
			return
		}
		for _, d := range page {
			if _, wanted := byID[d.ID]; wanted {
				byID[d.ID] = labelValue(d.Name)
			}
			after = d.Name
		}
		if len(page) < dc.MaxScanPage {
			n.byID = byID
			return
		}
	}
}
