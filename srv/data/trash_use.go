package data

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Each of several groups keeps whether the cluster has ever had a trash. If not, a removal needs no other group
// (docs/design/trash.md#clusters-without-a-trash).

// A groupLister is a [Groups] that can ask every group for its state, data/0 first. client.Data is one.
type groupLister interface {
	Groups(ctx context.Context, slots bool) ([]*dcpb.DataSpaceReply, error)
}

func trashUseCommand(used bool) *command.DataCommand {
	op := &command.DataCommand_TrashUse{TrashUse: &command.DataTrashUse{Used: used}}
	return &command.DataCommand{Version: data.SpreadVersion, Op: op}
}

// announceTrash comes before a trash is set. It tells data/0, and then the groups that data/0 knows at that moment.
func (s *Service) announceTrash(ctx context.Context, h *dcpb.Header) error {
	r, _, err := s.admit("configure", h)
	if err != nil || s.cfg.Formats.Check(dc.Format012) != nil || s.cfg.Formats.Check(dc.Format013) != nil {
		return err
	}
	var own uint32
	var announced bool
	err = r.Local(func(rd storage.Reader) error {
		own, announced = data.LoadShare(rd).GetNumber(), data.HasTrash(rd)
		return nil
	})
	if err != nil || announced {
		return err
	}
	tell := func(group uint32) (*command.DataResult, error) {
		if group == own {
			return propose(ctx, r, r.NewID(), trashUseCommand(true))
		}
		res, err := s.ask(ctx, int(group), trashUseCommand(true))
		if err != nil { // never dc.NotLeader, which would be taken to be about this group
			return nil, dc.Errorf(dc.Unavailable, "configure", "", "tell data/%d of the trash: %v", group, err)
		}
		return res, nil
	}
	first, err := tell(0)
	if err != nil {
		return err
	}
	var others errgroup.Group
	for group := uint32(1); group < first.Groups; group++ {
		others.Go(func() error { _, err := tell(group); return err })
	}
	return others.Wait()
}

// A trashSurvey has a group find out whether the cluster has had a trash.
type trashSurvey struct {
	seen    uint64 // term.applied when the group's state was read
	needed  bool   // the group is one of several, and does not know
	number  uint32
	retryAt time.Time
}

// surveyTrashes reads nothing while no command is applied, and asks the others only until the group knows.
func (k *trashKeeper) surveyTrashes(ctx context.Context) error {
	v := &k.survey
	lister, ok := k.s.cfg.Groups.(groupLister)
	if !ok || k.s.cfg.Formats.Check(dc.Format013) != nil || time.Now().Before(v.retryAt) {
		return nil
	}
	if at := k.t.applied.Load(); at != v.seen {
		err := k.r.Local(func(rd storage.Reader) error {
			share := data.LoadShare(rd)
			v.seen, v.number = at, share.GetNumber()
			v.needed = share.GetGroups() > 1 && data.LoadTrashUse(rd) == data.TrashUnknown
			return nil
		})
		if err != nil {
			return err
		}
	}
	if !v.needed {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	groups, err := lister.Groups(ctx, false)
	// A group that data/0 does not list yet would not be told of a new trash.
	if err == nil && int(v.number) < len(groups) {
		used := slices.ContainsFunc(groups, func(g *dcpb.DataSpaceReply) bool { return !g.TrashUnused })
		_, err = propose(ctx, k.r, k.r.NewID(), trashUseCommand(used))
	}
	if err != nil { // a group has no leader, which is reported elsewhere
		v.retryAt = time.Now().Add(2 * briefTimeout)
	}
	return nil
}

// tellTrashUse adds what the group knows of trashes. There are none before the format of 0.12.
func (s *Service) tellTrashUse(rd storage.Reader, out *dcpb.DataSpaceReply) {
	use := data.LoadTrashUse(rd)
	out.TrashUnused = use != data.TrashUsed
	out.ClusterTrashless = use == data.TrashNever || out.TrashUnused && s.cfg.Formats.Check(dc.Format012) != nil
}
