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
	_, err := s.viewOf(ctx, op, q.Header, q.Stops[len(q.Stops)-1].Ino, func(rd storage.Reader, who *command.DataCaller, l *look) error {
		t, rest = data.Tally{Who: who, Plain: q.Plain}, nil
		for _, at := range q.Stops {
			rest = append(rest, data.Stop{Ino: file.Ino(at.Ino), In: file.Ino(at.In), Leaf: at.Leaf, After: at.After})
		}
		rest = t.Walk(rd, rest, file.TallyPage)
		l.recall = t.Delegated
		return nil
	})
	if err != nil {
		return nil, err
	}
	out := &dcpb.DataTallyReply{Files: t.Sum.Files, Dirs: t.Sum.Dirs, Bytes: t.Sum.Bytes, Size: t.Sum.Size, Unlisted: t.Sum.Unlisted}
	for _, at := range rest {
		out.Rest = append(out.Rest, &dcpb.DataStop{Ino: uint64(at.Ino), In: uint64(at.In), Leaf: at.Leaf, After: at.After})
	}
	for _, l := range t.Linked {
		out.Linked = append(out.Linked, &dcpb.DataLinked{Ino: uint64(l.Ino), Names: l.Names, Bytes: l.Bytes, Size: l.Size})
	}
	return out, nil
}
