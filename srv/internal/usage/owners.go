package usage

import (
	"context"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// owners says whose the entries of nodes are. The zero value knows nobody.
type owners struct {
	users   map[uint32]string
	jobs    map[string]uint32
	volumes map[uint64]*work.LocalVolume
}

func (o *owners) readJobs(ctx context.Context, jobs *client.Jobs) error {
	o.jobs = map[string]uint32{}
	for after := ""; ; {
		page, err := jobs.List(ctx, after, dc.MaxScanPage)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, j := range page {
			o.jobs[j.Name], after = j.Owner.GetUid(), j.Name
		}
	}
}

func (o *owners) readVolumes(ctx context.Context, jobs *client.Jobs) error {
	o.volumes = map[uint64]*work.LocalVolume{}
	for from := uint64(0); ; {
		page, err := jobs.LocalVolumes(ctx, from)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, v := range page {
			o.volumes[v.Id], from = v, v.Id+1
		}
	}
}

// attribute returns a node's entry with its owner, or nil if no node has such an entry to report. The owner of a
// removed job is learned from its scratch space, which a node reports before processor time.
func (o *owners) attribute(node string, from *dcpb.UsageEntry) *dcpb.UsageEntry {
	e := &dcpb.UsageEntry{Kind: from.Kind, Amount: max(from.Amount, 0), Job: from.Job, Node: node}
	uid, known := o.jobs[e.Job]
	switch e.Kind {
	case dcpb.UsageEntry_SCRATCH:
		e.Uid = from.Uid
		if !known && e.Uid != nil && o.jobs != nil {
			o.jobs[e.Job] = *e.Uid
		}
	case dcpb.UsageEntry_VOLUME:
		if v := o.volumes[from.Id]; v != nil {
			e.Job, e.Uid = v.JobName, new(v.Uid)
		}
	case dcpb.UsageEntry_CPU:
		if known {
			e.Uid = &uid
		}
	default:
		return nil
	}
	return e
}
