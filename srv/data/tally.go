package data

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Tally counts a page of a tree, from the last stop on, which must be this group's. The leader keeps nothing between pages.
func (s *Service) Tally(ctx context.Context, q *dcpb.DataTallyRequest) (*dcpb.DataTallyReply, error) {
	const op = "tally"
	if len(q.Stops) == 0 || len(q.Stops) > file.TallyPage {
		return nil, dc.Errorf(dc.Invalid, op, "", "%d stops, allowed are 1 to %d (TallyPage)", len(q.Stops), file.TallyPage)
	}
	var t data.Tally
	var rest []data.Stop
	var quotas map[file.Ino][]uint64
	_, err := s.viewOf(ctx, op, q.Header, q.Stops[len(q.Stops)-1].Ino, func(rd storage.Reader, who *command.DataCaller, l *look) error {
		t, quotas = data.Tally{Who: who, Plain: q.Plain}, map[file.Ino][]uint64{}
		t.File = func(in *command.DataInode) {
			if in.Nlink > 1 {
				quotas[file.Ino(in.Ino)] = data.QuotasOf(in)
			}
		}
		rest = t.Walk(rd, stopsOf(q.Stops), file.TallyPage)
		l.recall = t.Delegated
		return nil
	})
	if err != nil {
		return nil, err
	}
	out := &dcpb.DataTallyReply{Files: t.Sum.Files, Dirs: t.Sum.Dirs, Bytes: t.Sum.Bytes, Size: t.Sum.Size, Unlisted: t.Sum.Unlisted}
	out.Rest, out.QuotaDepth = stopMessages(rest), uint32(t.QuotaDepth)
	for _, l := range t.Linked {
		out.Linked = append(out.Linked, &dcpb.DataLinked{
			Ino: uint64(l.Ino), Names: l.Names, Bytes: l.Bytes, Size: l.Size,
			Quotas: quotas[l.Ino][:min(len(quotas[l.Ino]), linkedQuotas)],
		})
	}
	return out, nil
}

// linkedQuotas is how many quotas of a file with several names a page tells. It keeps the page within one message.
const linkedQuotas = 2 * file.MaxNestedQuotas

func stopsOf(messages []*dcpb.DataStop) (stops []data.Stop) {
	for _, at := range messages {
		stops = append(stops, data.Stop{Ino: file.Ino(at.Ino), In: file.Ino(at.In), Leaf: at.Leaf, After: at.After})
	}
	return stops
}

func stopMessages(stops []data.Stop) (messages []*dcpb.DataStop) {
	for _, at := range stops {
		m := &dcpb.DataStop{Ino: uint64(at.Ino), In: uint64(at.In), Leaf: at.Leaf, After: at.After}
		messages = append(messages, m)
	}
	return messages
}
