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
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	list := gpuList{Held: []gpuRow{}}
	jobs, more := p.Jobs.(jobLoads)
	for seen := 0; more; {
		loads, err := jobs.Loads(ctx, seen)
		if kind := dc.KindOf(err); err != nil && (kind == dc.Unavailable || kind == dc.Denied) {
			return list, nil // the rest of a node's page needs neither a leader nor /dc/jobs
		} else if err != nil {
			return gpuList{}, err
		}
		seen, more = seen+len(loads), len(loads) > 0
		for _, l := range loads {
			if l.Node.Name != q.Get("name") || !l.Node.Live {
				continue
			}
			list.Total = work.AmountOf(l.Node.Capacity)[work.GPU]
			users := p.userNames(ctx)
			for _, g := range l.Gpus {
				list.Held = append(list.Held, gpuRow{g.Number, g.JobName, g.Task, users.owner(g.Uid), g.SinceMs})
			}
			return list, nil
		}
	}
	return list, nil
}
