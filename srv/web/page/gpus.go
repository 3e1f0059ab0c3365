package page

import (
	"context"
	"net/url"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

type gpuRow struct {
	Number    uint32 `json:"number"`
	Job       string `json:"job"`
	Task      uint32 `json:"task"`
	OwnerName string `json:"ownerName"`
	SinceMs   int64  `json:"since"`
}

type gpuList struct {
	Total int64    `json:"total"`
	Held  []gpuRow `json:"held"`
}

// jobLoads is a [Jobs] that also tells what nodes have given away.
type jobLoads interface {
	Loads(ctx context.Context, skip int) ([]*work.Load, error)
}

// gpus tells who holds the GPUs of the node called name.
func (p *page) gpus(ctx context.Context, q url.Values) (gpuList, error) {
	list := gpuList{Held: []gpuRow{}}
	l, err := p.loadOf(ctx, q.Get("name"))
	if kind := dc.KindOf(err); err != nil && (kind == dc.Unavailable || kind == dc.Denied) {
		return list, nil // the rest of a node's page needs neither a leader nor /dc/jobs
	} else if err != nil || !l.GetNode().GetLive() {
		return list, err
	}
	list.Total = work.AmountOf(l.Node.Capacity)[work.GPU]
	users := p.userNames(ctx)
	for _, g := range l.Gpus {
		list.Held = append(list.Held, gpuRow{g.Number, g.JobName, g.Task, users.owner(g.Uid), g.SinceMs})
	}
	return list, nil
}
