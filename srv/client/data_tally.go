package client

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// tallyStops is among how many of the last stops those are looked for that can go to one group together.
const tallyStops = 1024

// A tallier walks a tree depth first (docs/design/files.md#usage-scans).
type tallier struct {
	d     *Data
	plain bool
	sum   file.Tally
	stops []*dcpb.DataStop // what is left; the last is next

	linked   map[file.Ino]uint32 // files that are counted, and how many of their names have not been met
	reserved int64               // the most that linked has held, of d.linked: a map does not shrink
	forgot   bool                // a file is counted and not in linked

	quotaDepth int
	inQuota    map[file.Ino]file.Amount // the files with several names that count towards each quota
}

// Tally begins to count dir and all below it that the principal of Run may list; with plain, user 0 may only what the modes allow. It does not block.
// The caller must close it.
func (d *Data) Tally(dir file.Ino, plain bool) file.Tallier {
	d.stops.Add(1)
	return &tallier{d: d, plain: plain, stops: []*dcpb.DataStop{{Ino: uint64(dir)}}, linked: map[file.Ino]uint32{}}
}

// Run implements file.Tallier. Each page has a deadline of its own, unless ctx has one.
func (t *tallier) Run(ctx context.Context) (file.Tally, error) {
	for len(t.stops) > 0 {
		if err := t.page(ctx); err != nil {
			return file.Tally{}, err
		}
	}
	t.Close()
	return t.sum, nil
}

// page changes nothing unless it succeeds.
func (t *tallier) page(ctx context.Context) error {
	from := max(len(t.stops)-tallyStops, 0)
	last := t.stops[len(t.stops)-1]
	var kept []*dcpb.DataStop
	var out *dcpb.DataTallyReply
	err := t.d.follow(ctx, file.Ino(last.Ino), func(ctx context.Context, g *dataGroup) error {
		var sent []*dcpb.DataStop
		kept = nil
		for _, at := range t.stops[from : len(t.stops)-1] {
			// The rest of a directory waits for what lies above it, or those of its names that are other groups' would pile up.
			if len(at.After) == 0 && t.d.GroupOfInode(file.Ino(at.Ino)) == g.number {
				sent = append(sent, at)
			} else {
				kept = append(kept, at)
			}
		}
		sent = append(sent, last)
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
			out, err = s.Tally(ctx, &dcpb.DataTallyRequest{Header: h, Stops: sent, Plain: t.plain})
			return err
		})
	})
	if err == nil {
		err = t.leave(from, slices.Concat(kept, out.Rest))
	}
	if err != nil {
		return err
	}
	t.sum.Add(file.Tally{Files: out.Files, Dirs: out.Dirs, Bytes: out.Bytes, Size: out.Size, Unlisted: out.Unlisted})
	t.quotaDepth = max(t.quotaDepth, int(out.QuotaDepth))
	for _, l := range out.Linked {
		t.meet(l)
	}
	return nil
}

// leave puts rest in the place of the stops from one on, if the node has room for them: each level of a deep tree may leave hundreds.
func (t *tallier) leave(from int, rest []*dcpb.DataStop) error {
	more := int64(from + len(rest) - len(t.stops))
	if t.d.stops.Add(more) > file.MaxTallyStops && more > 0 {
		t.d.stops.Add(-more)
		return dc.Errorf(dc.NoSpace, "tally", "",
			"the open .dc/stat files of this node have %d names left to count, which is the limit; close some, or "+
				"read .dc/stat of a subdirectory", file.MaxTallyStops)
	}
	t.stops = append(t.stops[:from], rest...)
	return nil
}

// meet counts a file at the first of its names, and forgets it at the last.
func (t *tallier) meet(l *dcpb.DataLinked) {
	ino := file.Ino(l.Ino)
	if left, ok := t.linked[ino]; ok {
		if t.linked[ino] = left - 1; left == 1 {
			delete(t.linked, ino)
		}
		return
	}
	t.sum.Add(file.Tally{Files: 1, Bytes: l.Bytes, Size: l.Size})
	for _, q := range l.Quotas {
		if t.inQuota == nil {
			t.inQuota = map[file.Ino]file.Amount{}
		}
		t.inQuota[file.Ino(q)] = t.inQuota[file.Ino(q)].Plus(file.Amount{Bytes: l.Bytes, Files: 1})
	}
	if t.forgot {
		t.sum.Unsure++
	}
	if t.room() {
		t.linked[ino] = l.Names - 1
	} else {
		t.forgot = true
	}
}

// QuotaDepth is the most quotas that hold in any counted directory which has one of its own.
func (t *tallier) QuotaDepth() int { return t.quotaDepth }

// LinkedIn sums the counted files that have several names and count towards a quota.
func (t *tallier) LinkedIn(quota file.Ino) file.Amount { return t.inQuota[quota] }

// room tells whether linked may have one more.
func (t *tallier) room() bool {
	if int64(len(t.linked)) < t.reserved {
		return true
	}
	if t.d.linked.Add(1) > file.MaxTallyLinked {
		t.d.linked.Add(-1)
		return false
	}
	t.reserved++
	return true
}

// Close implements file.Tallier.
func (t *tallier) Close() {
	t.d.linked.Add(-t.reserved)
	t.d.stops.Add(-int64(len(t.stops)))
	t.stops, t.linked, t.reserved = nil, nil, 0
}
