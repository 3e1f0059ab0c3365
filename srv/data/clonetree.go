package data

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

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

// snapshotClient is what clones and schedules need of [Groups]. client.Data is one.
type snapshotClient interface {
	SyncDisks(ctx context.Context, top file.Ino) error
	TakeSnapshot(ctx context.Context, s file.Snapshot) (file.Snapshot, error)
	DropSnapshot(ctx context.Context, dir file.Ino, name string) error
	Snapshots(ctx context.Context, dir file.Ino) ([]file.Snapshot, error)
	FindSnapshot(ctx context.Context, dir file.Ino, name string) (file.Snapshot, error)
	Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error)
	Path(ctx context.Context, ino file.Ino) string
}

// snapshots returns nil if there can be none.
func (s *Service) snapshots() snapshotClient {
	c, _ := s.cfg.Groups.(snapshotClient)
	return c
}

func asSystem(ctx context.Context) context.Context { return dc.WithPrincipal(ctx, dc.System(0)) }

// temporaryName is the format of the hidden name of a clone's snapshot, with its staging directory.
const temporaryName = "/clone/%d"

// CloneTree takes one step of a clone (docs/design/clones.md). The leader keeps nothing between steps.
func (s *Service) CloneTree(ctx context.Context, q *dcpb.DataCloneTreeRequest) (*dcpb.DataCloneTreeReply, error) {
	r, who, err := s.admit("clone", q.Header)
	if err == nil {
		err = checkCloneStep(q.Step)
	}
	if err != nil {
		return nil, err
	}
	if s.snapshots() == nil {
		return nil, dc.Errorf(dc.Unsupported, "clone", "", "the service has no snapshots")
	}
	c := &command.DataCommand{Caller: who, Now: q.Now, Op: &command.DataCommand_CloneTree{CloneTree: q.Step}}
	if c.Version, err = s.version(c); err != nil {
		return nil, err
	}
	res, err := s.withRoom(ctx, r, q.Header, c)
	if err != nil {
		return nil, err
	}
	out := &dcpb.DataCloneTreeReply{Staging: res.Inode.GetIno(), Copies: res.Copies, More: res.More}
	if q.Frozen == 0 {
		return out, nil
	}
	temporary := file.Snapshot{Root: file.Ino(q.Frozen), Name: fmt.Sprintf(temporaryName, q.Step.Ino), ForUser: who.Uid}
	switch q.Step.Step {
	case command.DataCloneTree_STEP_HOLD:
		temporary, err = s.takeTemporary(asSystem(ctx), temporary)
		out.Snapshot = uint64(temporary.ID)
	case command.DataCloneTree_STEP_FINISH, command.DataCloneTree_STEP_CANCEL:
		ctx, cancel := context.WithTimeout(asSystem(ctx), briefTimeout)
		defer cancel()
		_ = s.snapshots().DropSnapshot(ctx, temporary.Root, temporary.Name) // or dropAbandoned does
	}
	return out, err
}

func checkCloneStep(c *command.DataCloneTree) error {
	step, entries := c.GetStep(), len(c.GetEntries())
	if step < command.DataCloneTree_STEP_BEGIN || step > command.DataCloneTree_STEP_CANCEL ||
		entries > file.CloneEntries || (entries > 0) != (step == command.DataCloneTree_STEP_COPY) {
		return dc.Errorf(dc.Invalid, "clone", "", "invalid step %d with %d entries", step, entries)
	}
	return nil
}

// takeTemporary takes a clone's snapshot, or finds the one that an earlier attempt has taken.
func (s *Service) takeTemporary(ctx context.Context, want file.Snapshot) (file.Snapshot, error) {
	taken, err := s.snapshots().TakeSnapshot(ctx, want)
	if !errors.Is(err, dc.Exists) {
		return taken, err
	}
	return s.snapshots().FindSnapshot(ctx, want.Root, want.Name)
}

// tendTemporary cleans up after clones that have died. It has no timer while there are no temporary snapshots.
func (s *Service) tendTemporary(ctx context.Context, r replica.Replica, t *term) {
	for retry.Sleep(ctx, scheduleRetry) {
		left, err := s.dropAbandoned(ctx, r)
		s.report(ctx, r, "drop the snapshots of abandoned clones", err)
		if !left {
			select {
			case <-ctx.Done():
			case <-t.cataloged:
			}
		}
	}
}

// dropAbandoned drops the temporary snapshots whose staging directories are gone, and tells whether any may be left.
// Only data/0 has any to look at.
func (s *Service) dropAbandoned(ctx context.Context, r replica.Replica) (left bool, failed error) {
	var all []*command.DataSnapshot
	if err := r.Local(func(rd storage.Reader) error { all = data.Snapshots(rd, 0); return nil }); err != nil {
		return true, err
	}
	ctx, cancel := context.WithTimeout(asSystem(ctx), askTimeout)
	defer cancel()
	for _, x := range all {
		var staging uint64
		if _, err := fmt.Sscanf(string(x.Name), temporaryName, &staging); err != nil {
			continue
		}
		left = true
		a, err := s.snapshots().Stat(ctx, file.Ino(staging), 0)
		if errors.Is(err, dc.Stale) || err == nil && a.Nlink == 0 {
			err = s.snapshots().DropSnapshot(ctx, file.Ino(x.Root), string(x.Name))
		}
		if err != nil && !errors.Is(err, dc.NotFound) {
			failed = err // it is looked for again
		}
	}
	return left, failed
}

// cloneChecks is how many entries of a step are checked at a time. Each check may ask other groups.
const cloneChecks = 16

// checkCloneTree requires the right to write the new tree, and to read each inode that is copied.
func (s *Service) checkCloneTree(ctx context.Context, c *guard.Call, q *dcpb.DataCloneTreeRequest) error {
	if err := checkCloneStep(q.Step); err != nil {
		return err
	}
	switch step := q.Step; {
	case step.Step == command.DataCloneTree_STEP_BEGIN:
		return s.allow(ctx, c, useOfName(step.Ino, step.Name, file.MayWrite, true))
	case step.Step == command.DataCloneTree_STEP_HOLD && q.Frozen != 0:
		return s.allow(ctx, c, useOf(q.Frozen, file.MayRead))
	}
	checks, ctx := errgroup.WithContext(ctx)
	checks.SetLimit(cloneChecks)
	checked := map[uint64]bool{0: true}
	for _, e := range q.Step.Entries {
		use := useOf(e.From, file.AnyMode|file.MayRead) // the state machine checks the mode
		use.Snapshot = file.SnapshotID(q.Step.Snapshot)
		checks.Go(func() error { return s.allow(ctx, c, use) })
		for _, dir := range []uint64{e.Dir, e.CopyDir} {
			if c.Worker && !checked[dir] {
				checked[dir] = true
				checks.Go(func() error { return s.checkStaged(ctx, file.Ino(dir), c.Who.UID) })
			}
		}
	}
	return checks.Wait()
}

// checkStaged requires that a directory belongs to an unfinished clone of a user. The state machine writes there
// whatever the modes say.
func (s *Service) checkStaged(ctx context.Context, dir file.Ino, uid uint32) error {
	for depth := 0; depth < file.MaxDepthChecked && dir != file.Root; {
		rows, err := s.cfg.Access.Leaders.Ancestors(ctx, dir)
		if err != nil {
			return err
		}
		above, err := decodeAncestors(dir, rows)
		if err != nil {
			return err
		}
		if len(above) == 0 {
			break
		}
		if slices.ContainsFunc(above, func(in *command.DataInode) bool { return data.IsStagingOf(in, uid) }) {
			return nil
		}
		depth, dir = depth+len(above), file.Ino(above[len(above)-1].Parent)
	}
	return dc.Errorf(dc.Denied, "clone", "", "the directory is not part of an unfinished clone of uid %d", uid)
}
