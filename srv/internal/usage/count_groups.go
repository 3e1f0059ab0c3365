package usage

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// groupsAtOnce is how many groups a report reads at the same time.
const groupsAtOnce = 32

func (r *report) countTablesAndTopics(ctx context.Context) {
	r.begin("tables and topics", 0)
	r.countGroups(ctx, dc.KindKV, dc.KindTopic)
}

func (r *report) countGroups(ctx context.Context, kinds ...string) {
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for _, g := range r.Env.Map().GetGroups() {
		if slices.Contains(kinds, g.Kind) {
			all.Go(func() error {
				r.miss("group "+g.Name, r.countGroup(ctx, dc.GroupID(g.Id), g.Kind))
				return nil
			})
		}
	}
	_ = all.Wait() // none fails
}

func (r *report) countGroup(ctx context.Context, g dc.GroupID, kind string) error {
	var page *dcpb.UsagePageReply
	var after uint64
	read := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		page, err = dcpb.NewUsageSourceClient(cc).Page(ctx, &dcpb.UsagePageRequest{Header: h, Kind: kind, After: after})
		return err
	}
	describe := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		request := &dcpb.UsageDescribeRequest{Header: h, Entries: page.Entries}
		described, err := dcpb.NewUsageSourceClient(cc).Describe(ctx, request)
		if err == nil {
			page.Entries = described.Entries
		}
		return err
	}
	for {
		err := r.Env.Client.Query(ctx, g, read)
		if err == nil && kind != dc.KindData && len(page.Entries) > 0 {
			err = r.Env.Client.Query(ctx, dc.MetaGroup, describe)
		}
		if err != nil {
			return err
		}
		r.add(page.Inodes, page.Entries...)
		if after = page.Last; after == 0 {
			return nil
		}
	}
}

// fileTotals are the sums that the data groups keep.
type fileTotals struct {
	bytes, inodes int64
	slotsMoved    uint64
}

func (r *report) fileTotals(ctx context.Context) (t fileTotals, _ error) {
	groups, err := r.Data.Groups(ctx, false)
	for _, g := range groups {
		t = fileTotals{t.bytes + g.GetUsed(), t.inodes + g.GetInodes(), t.slotsMoved + g.GetReleased()}
	}
	return t, err
}

// countFilesByOwner reads all inodes, since nothing keeps totals by owner.
func (r *report) countFilesByOwner(ctx context.Context) error {
	before, err := r.fileTotals(ctx)
	r.begin("files", before.inodes)
	r.countGroups(ctx, dc.KindData) // those that answer
	if err != nil {
		return err
	}
	after, err := r.fileTotals(ctx)
	if err == nil && after.slotsMoved != before.slotsMoved {
		return errors.New("some have moved to another group meanwhile, and may count twice or not at all; try again")
	}
	return err
}

// countFilesByDirectory counts each directory at the top of /dc/data. The rest of the total is that of /dc/data itself.
func (r *report) countFilesByDirectory(ctx context.Context) error {
	rest, err := r.fileTotals(ctx)
	if err != nil {
		return err
	}
	r.begin("files", rest.inodes)
	for after, more := "", true; more; {
		page, err := r.Data.List(ctx, file.Root, after, dc.MaxScanPage)
		if err != nil {
			return err
		}
		more = len(page) > 0
		for _, e := range page {
			after = e.Name
			if e.Attr.IsDir() {
				path := "/dc/data/" + e.Name
				sum, err := r.countDirectory(ctx, e.Attr)
				r.miss(path, err)
				r.add(sum.Files, &dcpb.UsageEntry{Kind: dcpb.UsageEntry_FILES, Path: []byte(path), Amount: sum.Bytes})
				rest.bytes -= sum.Bytes
			}
		}
	}
	r.add(0, &dcpb.UsageEntry{Kind: dcpb.UsageEntry_FILES, Path: []byte("/dc/data"), Amount: max(rest.bytes, 0)})
	return nil
}

func (r *report) countDirectory(ctx context.Context, dir file.Attr) (file.Tally, error) {
	if dir.Quotas.Has(dir.Ino) {
		u, err := r.Data.QuotaUsage(ctx, dir.Ino, dir.Ino, file.QuotaUsage{})
		if err != nil || !u.Counting && !u.Removing && u.Limit != (file.Amount{}) {
			return u.Sum, err
		}
	}
	scan := r.Data.Tally(dir.Ino, false)
	defer scan.Close()
	return scan.Run(ctx)
}
