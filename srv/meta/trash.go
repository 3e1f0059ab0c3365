package meta

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// The trash of tables and topics (docs/design/safeguards.md).

const (
	// trashEvery is the time between two passes over the trash. A pass reads nothing unless the trash has changed.
	trashEvery = time.Second
	// evictEvery is how long deleted entries get to free their space before more are deleted for it.
	evictEvery = 5 * time.Second
	// trashAtOnce is how many entries are restored or deleted at a time.
	trashAtOnce = 16
)

type trashServer struct {
	dcpb.UnimplementedDroppedServer
	s *Service
}

// Enter needs no gate: a home has a trash only in a cluster that is finalized.
func (v trashServer) Enter(ctx context.Context, req *dcpb.DroppedEnterRequest) (*dcpb.DroppedReply, error) {
	t, _, err := v.s.admit("trash", req.Header, true)
	if err != nil {
		return nil, err
	}
	if req.Report.GetDrops() == 0 {
		return nil, dc.Errorf(dc.Invalid, "trash", "", "the report names no drop")
	}
	c := &command.MetaCommand{Op: &command.MetaCommand_EnterTrash{EnterTrash: req.Report}}
	_, err = t.do(ctx, rpc.RequestID(req.Header), c)
	return &dcpb.DroppedReply{}, err
}

func (v trashServer) List(ctx context.Context, req *dcpb.DroppedListRequest) (*dcpb.DroppedListReply, error) {
	t, p, err := v.s.admit("list the trash", req.Header, false)
	if err = cmp.Or(err, checkTrashNames(req.Kind, req.Entry, req.After)); err != nil {
		return nil, err
	}
	reply, limit := &dcpb.DroppedListReply{}, int(min(cmp.Or(req.Limit, dc.MaxScanPage), dc.MaxScanPage))
	add := func(d *command.MetaDescriptor) (more bool) {
		if d.Trash.Entry != "" && p.Owns(dc.Perm{UID: d.Uid}) {
			reply.Descriptors = append(reply.Descriptors, d)
		}
		return len(reply.Descriptors) < limit
	}
	return reply, t.replica.View(ctx, func(r storage.Reader) error {
		if req.Entry == "" {
			meta.Trash(r, req.Kind, req.After)(add)
		} else if d, ok := meta.TrashEntry(r, req.Kind, req.Entry); ok {
			add(d)
		}
		return nil
	})
}

func checkTrashNames(kind string, names ...string) error {
	if treeOfKind[kind] == "" || slices.ContainsFunc(names, func(n string) bool { return len(n) > dc.MaxNameBytes }) {
		return dc.Errorf(dc.Invalid, "trash", "", "the kind is not table or topic, or a name is too long")
	}
	return nil
}

func (v trashServer) Leave(ctx context.Context, req *dcpb.DroppedLeaveRequest) (*dcpb.DroppedReply, error) {
	t, p, err := v.s.admit("trash", req.Header, false)
	if err = cmp.Or(err, v.s.cfg.Formats.Check(dc.Format012), checkTrashNames(req.Kind, req.RestoreAs)); err != nil {
		return nil, err
	}
	return &dcpb.DroppedReply{}, v.s.leaveTrash(ctx, t, rpc.RequestID(req.Header), &command.MetaLeaveTrash{
		Kind: req.Kind, Id: req.Id, Drops: req.Drops, RestoreAs: req.RestoreAs, CallerUid: p.UID,
	})
}

// listTrash requires the right to list the live tables or topics. As there, a name that the caller knows is not hidden.
func (d descriptorGuard) listTrash(_ context.Context, c *guard.Call, req *dcpb.DroppedListRequest) error {
	if err := checkTrashNames(req.Kind); err != nil || req.Entry != "" {
		return err
	}
	return d.policy.Authorize(c.Who, dc.VerbRead, strings.TrimSuffix(treeOfKind[req.Kind], "/"))
}

// leaveTrash judges a restore as a rename from the old name, so that nothing escapes from a deny rule.
func (d descriptorGuard) leaveTrash(ctx context.Context, c *guard.Call, req *dcpb.DroppedLeaveRequest) error {
	if err := checkTrashNames(req.Kind, req.RestoreAs); err != nil {
		return err
	}
	return d.withPath(ctx, req.Kind, req.Id, func(path string) error {
		if err := d.policy.AuthorizeBelow(c.Who, dc.VerbWrite, path); err != nil || req.RestoreAs == "" {
			return err
		}
		return cmp.Or(d.policy.AuthorizeBelow(c.Who, dc.VerbRead, path),
			d.policy.AuthorizeBelow(c.Who, dc.VerbWrite, treeOfKind[req.Kind]+req.RestoreAs))
	})
}

func (s *Service) leaveTrash(ctx context.Context, t *term, id dc.RequestID, c *command.MetaLeaveTrash) error {
	res, err := t.do(ctx, id, &command.MetaCommand{Op: &command.MetaCommand_LeaveTrash{LeaveTrash: c}})
	if err != nil {
		return err
	}
	return s.tellHome(ctx, t, res.Descriptor_)
}

// tellHome has the groups of a descriptor that has left the trash restore or delete it. It may be repeated.
func (s *Service) tellHome(ctx context.Context, t *term, d *command.MetaDescriptor) error {
	if s.cfg.EndTrash == nil {
		return dc.Errorf(dc.Unsupported, "", "", "this node cannot reach tables and topics")
	}
	err := s.cfg.EndTrash(ctx, d)
	left := &command.MetaLeftTrash{Kind: d.Kind, Id: d.Id, Drops: d.Drops, InUse: errors.Is(err, dc.Conflict)}
	if err == nil || left.InUse {
		_, err = t.do(ctx, t.replica.NewID(), &command.MetaCommand{Op: &command.MetaCommand_LeftTrash{LeftTrash: left}})
	}
	if err != nil {
		return dc.Errorf(dc.Unavailable, "", "", "the change is accepted, and takes effect when the %s's groups "+
			"answer: %v", d.Kind, err)
	}
	return nil
}

// noteTrash runs on the apply path.
func (s *Service) noteTrash(events []any) {
	for _, event := range events {
		if _, ok := event.(meta.TrashChanged); ok {
			chans.Wake(s.trashChanged)
		}
	}
}

// emptyTrash deletes the entries that have expired or whose space is needed, and finishes what requests have left.
func (s *Service) emptyTrash(ctx context.Context, t *term) {
	var entries []*command.MetaDescriptor
	var err error
	var evict eviction
	for stale := true; ctx.Err() == nil; {
		if stale {
			entries, err = t.readTrash()
		}
		due, onFullDisks := t.dueTrash(entries)
		due = append(due, onFullDisks[:evict.take(len(onFullDisks))]...)
		err = cmp.Or(err, s.finishTrash(ctx, t, due))
		s.reportWork(ctx, "empty the trash of tables and topics", err)
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("cannot empty the trash of tables and topics; will retry", "err", err)
		}
		stale = s.awaitTrash(ctx, len(entries) == 0 && err == nil) || err != nil
	}
}

// An eviction paces the deletions for space: one entry, and twice as many each time that this was not enough.
type eviction struct {
	last  time.Time
	count int
}

// take returns how many of the candidates to delete now.
func (e *eviction) take(candidates int) int {
	if time.Since(e.last) < evictEvery {
		return 0
	}
	if e.count = min(candidates, max(1, 2*e.count)); e.count > 0 {
		e.last = time.Now()
	}
	return e.count
}

// awaitTrash waits for the next pass, and tells whether the trash has changed. An empty one needs no timer.
func (s *Service) awaitTrash(ctx context.Context, empty bool) (changed bool) {
	var pass <-chan time.Time
	for {
		if pass == nil && (changed || !empty) {
			pass = time.After(trashEvery)
		}
		select {
		case <-s.trashChanged:
			changed = true
		case <-pass:
			return changed
		case <-ctx.Done():
			return changed
		}
	}
}

// readTrash returns the oldest first.
func (t *term) readTrash() (all []*command.MetaDescriptor, err error) {
	err = t.replica.Local(func(r storage.Reader) error {
		for kind := range treeOfKind {
			all = slices.AppendSeq(all, meta.Trash(r, kind, ""))
		}
		return nil
	})
	slices.SortFunc(all, func(a, b *command.MetaDescriptor) int {
		return cmp.Compare(a.Trash.TrashedMs, b.Trash.TrashedMs)
	})
	return all, err
}

// dueTrash picks the entries that have left or expired, and the others whose groups refuse writes for lack of space.
func (t *term) dueTrash(entries []*command.MetaDescriptor) (due, onFullDisks []*command.MetaDescriptor) {
	now := t.replica.Clock()
	t.mu.Lock()
	defer t.mu.Unlock()
	full := func(g uint64) bool {
		nodes := t.groups[dc.GroupID(g)].desired
		healthy := slices.DeleteFunc(slices.Clone(nodes), func(n dc.NodeID) bool {
			return t.nodes.full.has(n) || t.nodes.down.has(n)
		})
		return len(healthy) <= len(nodes)/2 && slices.ContainsFunc(nodes, t.nodes.full.has)
	}
	for _, d := range entries {
		if d.Trash.Entry == "" || d.Trash.ExpiresMs <= now {
			due = append(due, d)
		} else if slices.ContainsFunc(d.Trash.Groups, full) {
			onFullDisks = append(onFullDisks, d)
		}
	}
	return due, onFullDisks
}

func (s *Service) finishTrash(ctx context.Context, t *term, due []*command.MetaDescriptor) error {
	var all errgroup.Group
	all.SetLimit(trashAtOnce)
	for _, d := range due {
		all.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
			defer cancel()
			if d.Trash.Entry == "" {
				return s.tellHome(ctx, t, d)
			}
			s.cfg.Log.Info("deleting from the trash", d.Kind, d.Name, "for_space", d.Trash.ExpiresMs > t.replica.Clock())
			c := &command.MetaLeaveTrash{Kind: d.Kind, Id: d.Id, Drops: d.Drops}
			if err := s.leaveTrash(ctx, t, t.replica.NewID(), c); !errors.Is(err, dc.NotFound) {
				return err
			}
			return nil
		})
	}
	return all.Wait()
}
