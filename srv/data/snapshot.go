package data

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// seqSlack is how many inode numbers the commands that are in flight when a hold begins may still take. A new
// delegation takes the most. Each snapshot skips so many, and starts again if they were too few.
const seqSlack = 2 * file.MaxDelegated

// snapshotPeers is what snapshots need of [Groups]. client.Data is one.
type snapshotPeers interface {
	SnapshotStep(ctx context.Context, group int, q *dcpb.DataSnapshotStepRequest) (*dcpb.DataSnapshotStepReply, error)
	Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error)
}

// A catalog takes and drops snapshots while this node leads data/0 (docs/design/snapshots.md).
type catalog struct {
	r     replica.Replica
	peers snapshotPeers // nil: there can be no snapshots
	turn  chan struct{} // holds a token while a snapshot is taken, or the list is published
	kick  chan struct{}
	over  <-chan struct{} // closed when the term ends
}

func (s *Service) newCatalog(r replica.Replica, over <-chan struct{}) *catalog {
	peers, _ := s.cfg.Groups.(snapshotPeers)
	return &catalog{r: r, peers: peers, turn: make(chan struct{}, 1), kick: make(chan struct{}, 1), over: over}
}

// TakeSnapshot takes a snapshot of a tree.
func (s *Service) TakeSnapshot(ctx context.Context, q *dcpb.DataSnapshotRequest) (*dcpb.DataSnapshotReply, error) {
	c, want, err := s.admitOwner(ctx, "snapshot", q)
	if err != nil {
		return nil, err
	}
	var taken *command.DataSnapshot
	err = c.inTurn(ctx, func() (err error) {
		if taken, err = c.find(want); err == nil && taken.Token == want.Token { // by an earlier attempt
			return nil
		}
		taken = want
		return c.take(ctx, want)
	})
	if err != nil {
		return nil, err
	}
	return snapshotReply(taken), nil
}

// DropSnapshot drops a snapshot, and answers when all groups know. They free its space afterwards.
func (s *Service) DropSnapshot(ctx context.Context, q *dcpb.DataSnapshotRequest) (*dcpb.DataSnapshotReply, error) {
	c, which, err := s.admitOwner(ctx, "drop-snapshot", q)
	if err != nil {
		return nil, err
	}
	if err := s.dropUnread(ctx, c, q, which); err != nil {
		return nil, err
	}
	if err := c.inTurn(ctx, func() error { return nil }); err != nil {
		return nil, dc.Errorf(dc.Unavailable, "drop-snapshot", string(q.Name),
			"it is dropped, but not all data groups know that yet: %v", err)
	}
	return &dcpb.DataSnapshotReply{}, nil
}

// checkSnapshot requires the right to read and write all of the tree.
func (s *Service) checkSnapshot(ctx context.Context, c *guard.Call, q *dcpb.DataSnapshotRequest) error {
	if err := checkNotHidden(q); err != nil {
		return err
	}
	q.Scheduled = false
	return s.allow(ctx, c, useOfName(q.Ino, nil, file.MayRead|file.MayWrite, true))
}

func checkNotHidden(q *dcpb.DataSnapshotRequest) error {
	if q.Ino == 0 || file.HiddenSnapshot(string(q.Name)) {
		return dc.Errorf(dc.Denied, "snapshot", string(q.Name), "hidden snapshots are for the daemons of members")
	}
	return nil
}

// admitOwner admits root or the owner of q's directory, and gives the record that q describes.
func (s *Service) admitOwner(
	ctx context.Context, op string, q *dcpb.DataSnapshotRequest,
) (*catalog, *command.DataSnapshot, error) {
	r, who, err := s.admit(op, q.Header)
	if err != nil {
		return nil, nil, err
	}
	c, err := s.catalogOf(r)
	if err != nil {
		return nil, nil, err
	}
	record := &command.DataSnapshot{
		Root: q.Ino, Name: q.Name, Scheduled: q.Scheduled, Token: q.Header.Client + q.Header.Seq,
	}
	if err := checkNotHidden(q); err != nil {
		if who.Uid != 0 || q.Ino == 0 {
			return nil, nil, err
		}
		record.Owner = q.ForUser
		return c, record, nil
	}
	dir, err := c.peers.Stat(dc.WithPrincipal(ctx, dc.System(0)), file.Ino(q.Ino), 0)
	if err != nil {
		return nil, nil, err
	}
	if who.Uid != 0 && who.Uid != dir.UID {
		return nil, nil, dc.Errorf(dc.NotOwner, op, string(q.Name), "only the directory's owner, user %d, may", dir.UID)
	}
	record.Owner = dir.UID
	return c, record, nil
}

func (s *Service) catalogOf(r replica.Replica) (*catalog, error) {
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	t, err := s.termOf(r)
	if err != nil {
		return nil, err
	}
	share, err := shareOf(r)
	if err == nil && (share.GetNumber() != 0 || t.catalog.peers == nil) {
		err = dc.Errorf(dc.Unsupported, "snapshot", "", "this group has no catalog of snapshots")
	}
	return t.catalog, err
}

// inTurn runs do when nothing is pending and all groups have the catalog's list.
func (c *catalog) inTurn(ctx context.Context, do func() error) error {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return dc.Errorf(dc.Unavailable, "snapshot", "",
			"waited for another snapshot; does a data group lack a leader? see dcctl status: %w", ctx.Err())
	}
	if err := c.publish(ctx); err != nil {
		return err
	}
	return do()
}

func (c *catalog) find(like *command.DataSnapshot) (s *command.DataSnapshot, err error) {
	err = c.r.Local(func(rd storage.Reader) (err error) {
		s, err = data.FindSnapshot(rd, file.Ino(like.Root), like.Name)
		return err
	})
	return s, err
}

// take makes one attempt, and gives s its id. What a failed one leaves is removed by the next publish.
func (c *catalog) take(ctx context.Context, s *command.DataSnapshot) (err error) {
	s.Created = time.Now().UnixNano()
	begin := &command.DataCatalogStep{Step: command.DataCatalogStep_STEP_BEGIN, Snapshot: s}
	if s.Id, err = c.propose(ctx, c.r.NewID(), begin); err != nil {
		if found, _ := c.find(s); found != nil && found.Token == s.Token { // an earlier attempt has just committed
			s.Id, s.Created, err = found.Id, found.Created, nil
		}
		return err
	}
	if !file.HiddenSnapshot(string(s.Name)) {
		if err := c.pin(ctx, s.Root, s.Id, true); err != nil {
			return err
		}
	}
	if err = c.start(ctx, s.Id); err == nil {
		err = c.step(ctx, command.DataCatalogStep_STEP_COMMIT, s.Id)
	}
	if err != nil { // the client makes another attempt
		return dc.Errorf(dc.Unavailable, "snapshot", string(s.Name), "%v", err)
	}
	return nil
}

// start has the pending snapshot begin in all groups at one instant.
func (c *catalog) start(ctx context.Context, id uint64) error {
	now, err := c.load()
	if err != nil {
		return err
	}
	if now.Pending.GetId() != id {
		return errors.New("another leader has cancelled it")
	}
	if _, err := c.askAll(ctx, now.groups, dcpb.DataSnapshotStepRequest_STEP_RECALL, now.list); err != nil {
		return err
	}
	if now.groups == 1 {
		_, err := c.askAll(ctx, 1, dcpb.DataSnapshotStepRequest_STEP_LIST, now.list)
		return err
	}
	held, cancel := context.WithTimeout(context.WithoutCancel(ctx), holdAtMost) // an interrupt would leave the holds
	defer cancel()
	seq, err := c.askAll(held, now.groups, dcpb.DataSnapshotStepRequest_STEP_HOLD, now.list)
	if err != nil {
		_, _ = c.askAll(held, now.groups, dcpb.DataSnapshotStepRequest_STEP_RELEASE, now.list) // or they run out
		return err
	}
	now.list.All[len(now.list.All)-1].LastSeq = seq + seqSlack
	_, err = c.askAll(held, now.groups, dcpb.DataSnapshotStepRequest_STEP_START, now.list)
	return err
}

// A catalogState is the catalog at one moment.
type catalogState struct {
	*command.DataCatalog
	groups int
	list   *command.DataSnapshotList
	pinned map[uint64]bool // of the changed directories
}

func (c *catalog) load() (now catalogState, err error) {
	err = c.r.Local(func(rd storage.Reader) error {
		now.DataCatalog, now.list, now.pinned = data.LoadCatalog(rd), data.CatalogList(rd), map[uint64]bool{}
		now.groups = max(1, int(data.LoadShare(rd).GetGroups()))
		for _, dir := range now.Changed {
			now.pinned[dir] = len(visibleSnapshots(rd, file.Ino(dir))) > 0
		}
		return nil
	})
	return now, err
}

// publish cancels a pending snapshot, and tells the groups what they may not know. The caller has the turn.
func (c *catalog) publish(ctx context.Context) error {
	now, err := c.load()
	if err != nil || now.Published == now.Revision && len(now.Changed) == 0 {
		return err
	}
	if now.Pending != nil {
		if err := c.step(ctx, command.DataCatalogStep_STEP_ABORT, 0); err != nil {
			return err
		}
		return c.publish(ctx)
	}
	if _, err := c.askAll(ctx, now.groups, dcpb.DataSnapshotStepRequest_STEP_LIST, now.list); err != nil {
		return err
	}
	for dir, pinned := range now.pinned {
		err := c.pin(ctx, dir, now.Revision, pinned)
		if err != nil && !errors.Is(err, dc.NotFound) && !errors.Is(err, dc.NotDir) {
			return err
		}
	}
	return c.step(ctx, command.DataCatalogStep_STEP_PUBLISHED, now.Revision)
}

// tendCatalog publishes what a request or an earlier leader has left unpublished, until ctx ends.
func (s *Service) tendCatalog(ctx context.Context, c *catalog) {
	for c.peers != nil && ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		err := c.inTurn(attempt, func() error { return nil })
		cancel()
		if s.report(ctx, c.r, "publish the list of snapshots", err); err != nil {
			retry.Sleep(ctx, sweepEvery)
			continue
		}
		select {
		case <-ctx.Done():
		case <-c.kick:
		}
	}
}

// proposeSpread gives new groups the list of snapshots before data/0 lets them have files.
func (s *Service) proposeSpread(ctx context.Context, r replica.Replica, spread *command.DataCommand) error {
	t, err := s.termOf(r)
	if err != nil {
		return err
	}
	c, q := t.catalog, spread.GetSpread()
	return c.inTurn(ctx, func() error {
		now, err := c.load()
		if err != nil {
			return err
		}
		if groups := int(q.Groups); now.Revision > 0 && now.Pending == nil && groups <= file.MaxGroups {
			if _, err := c.askAll(ctx, groups, dcpb.DataSnapshotStepRequest_STEP_LIST, now.list); err != nil {
				return err
			}
			q.SnapshotRevision = now.Revision
		}
		if _, err = propose(ctx, r, r.NewID(), spread); errors.Is(err, dc.Again) {
			return dc.Errorf(dc.Unavailable, "", "", "%v", err) // the client makes another attempt
		}
		return err
	})
}

// askAll has the first groups take a step at the same time, and gives the greatest sequence number in their answers.
func (c *catalog) askAll(
	ctx context.Context, groups int, step dcpb.DataSnapshotStepRequest_Step, list *command.DataSnapshotList,
) (seq uint64, _ error) {
	var encoded []byte
	if step == dcpb.DataSnapshotStepRequest_STEP_LIST || step == dcpb.DataSnapshotStepRequest_STEP_START {
		encoded = command.Append(nil, list)
	}
	seqs, errs := make([]uint64, max(groups, 1)), make([]error, groups)
	var wg sync.WaitGroup
	for g := range groups {
		wg.Go(func() {
			q := &dcpb.DataSnapshotStepRequest{Step: step, Revision: list.Revision, List: encoded}
			out, err := c.peers.SnapshotStep(ctx, g, q)
			seqs[g], errs[g] = out.GetSeq(), err
		})
	}
	wg.Wait()
	return slices.Max(seqs), errors.Join(errs...)
}

func (c *catalog) pin(ctx context.Context, dir, revision uint64, pinned bool) error {
	_, err := c.peers.SnapshotStep(ctx, 0, &dcpb.DataSnapshotStepRequest{
		Step: dcpb.DataSnapshotStepRequest_STEP_PIN, Ino: dir, Revision: revision, Pinned: pinned,
	})
	return err
}

func (c *catalog) step(ctx context.Context, step command.DataCatalogStep_Step, revision uint64) error {
	_, err := c.propose(ctx, c.r.NewID(), &command.DataCatalogStep{Step: step, Revision: revision})
	return err
}

// propose gives the revision after the step.
func (c *catalog) propose(ctx context.Context, id dc.RequestID, step *command.DataCatalogStep) (uint64, error) {
	op := &command.DataCommand_CatalogStep{CatalogStep: step}
	res, err := propose(ctx, c.r, id, &command.DataCommand{Version: data.WritebackVersion, Op: op})
	return res.GetEpoch(), err
}
