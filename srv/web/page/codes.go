package page

import (
	"context"
	"net/url"

	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

// A blockCounter is a Storage that also describes the blocks of /dc/data, to any caller.
type blockCounter interface {
	Blocks(ctx context.Context) (*dcpb.DataCareReply, error)
}

type codeRow struct {
	Code  string            `json:"code"`
	Lines []doctor.CodeLine `json:"lines"`
}

// codes describes the erasure codes in use, in the words of `dcctl data status`.
func (p *page) codes(ctx context.Context, _ url.Values) ([]codeRow, error) {
	rows := []codeRow{}
	counter, ok := p.Storage.(blockCounter)
	if !ok || !p.mayRead(ctx, "data/.dc/stat") || !p.mayRead(ctx, "metrics/query") {
		return rows, nil
	}
	// Asking the leaders makes them count their blocks, which a cluster without codes is spared.
	used := false
	_, err := p.samples(ctx, "dc_code_saved_bytes", func(map[string]string, float64) { used = true })
	if err != nil || !used {
		return rows, err
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	blocks, err := counter.Blocks(ctx)
	if err != nil {
		return nil, explainQuorum(err, "erasure codes")
	}
	var groups []*dcpb.AdminGroup
	if p.mayRead(ctx, "nodes") {
		if cluster, err := p.currentStatus(ctx); err == nil {
			groups = cluster.groups
		}
	}
	for _, c := range blocks.Codes {
		rows = append(rows, codeRow{c.Code, doctor.DescribeCode(c, blocks.Stores, groups)})
	}
	return rows, nil
}
