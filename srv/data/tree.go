package data

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/replica"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// pruneStep takes one step of a tree's removal, or of the emptying of a part of it. Where the tree goes on in another group, that takes a step of its part, and the
// name of what is empty, or is no directory, is removed like any other. Every command climbs to the top, borrowing what lies between, so that what has been moved out is left alone. How far
// parts are emptied only this term knows; the next one looks at what is left of them.
func (s *Service) pruneStep(ctx context.Context, r replica.Replica, t *term, q *command.DataPrune) (*command.DataResult, error) {
	if was := t.parts[q.Top]; was != nil && was.Within == q.Within && was.Part.GetParent() == q.Part.GetParent() && proto.Equal(was.Part.GetCaller(), q.Part.GetCaller()) {
		q = was
	}
	res, err := s.pruneAt(ctx, r, q)
	if err != nil || !res.More {
		delete(t.parts, q.Top)
		return res, err
	}
	if t.parts[q.Top] = q; q.Part != nil {
		q.Part = res.Removal
	}
	name := res.Beyond
	if name == nil {
		return res, nil
	}
	who, isDir, within := res.Removal.Caller, name.Type == file.Dir, cmp.Or(q.Within, q.Top)
	if isDir {
		part, err := s.pruneStep(ctx, r, t, &command.DataPrune{Top: name.Ino, Within: within, Part: &command.DataRemoval{Caller: who, Parent: name.Dir, At: name.Ino}})
		if err != nil || part.More {
			return res, err
		}
	}
	op := &command.DataCommand_Unlink{Unlink: &command.DataUnlink{Parent: name.Dir, Name: name.Name, Dir: isDir, Ino: name.Ino, Within: within}}
	_, err = s.ask(ctx, s.groupOf(file.Ino(name.Dir)), &command.DataCommand{Caller: who, Now: time.Now().UnixNano(), Op: op})
	switch dc.KindOf(err) {
	case dc.NotEmpty, dc.Denied, dc.NotOwner, dc.IsDir, dc.NotDir, dc.Corrupt:
		q.Refused = name
	case dc.NotFound:
	default:
		return res, err
	}
	return res, nil
}

// pruneAt has the group of q's top apply it.
func (s *Service) pruneAt(ctx context.Context, r replica.Replica, q *command.DataPrune) (*command.DataResult, error) {
	c := &command.DataCommand{Version: data.TreeVersion, Now: time.Now().UnixNano(), Op: &command.DataCommand_Prune{Prune: q}}
	if q.Part != nil {
		return s.ask(ctx, s.groupOf(file.Ino(q.Top)), c)
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return s.across(ctx, r, nil, c, r.NewID())
}
