package data

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	askTimeout   = 5 * time.Second // of one thing that is asked of another group
	briefTimeout = time.Second     // of one that need not succeed
	firstWait    = time.Millisecond
	longestWait  = 32 * time.Millisecond
	// singleLoans is how many inodes a change can name. One that lacks more is climbing, and borrows ever more ancestors at a time.
	singleLoans = 4
)

// across applies c, the request of h, with whatever it needs of other groups (docs/design/files.md#several-groups). If that is nothing it is one command, as it is where there are no others.
//
// A caller that is refused goes on under another request id, and an earlier attempt under this one may have been applied. So every refusal is the log's answer to c.
func (s *Service) across(ctx context.Context, r replica.Replica, h *dcpb.Header, c *command.DataCommand, id dc.RequestID) (*command.DataResult, error) {
	var share data.Share
	borrows := data.Borrows(c) || c.GetRepair() != nil
	if borrows {
		c.Format_013 = s.cfg.Formats.Check(dc.Format013) == nil
		c.Format_014 = s.cfg.Formats.Check(dc.Format014) == nil
	}
	err := r.Local(func(rd storage.Reader) error {
		if share = data.LoadShare(rd); share.Spread() && c.GetMake() != nil {
			s.chooseSlot(rd, r.Group(), share, c.GetMake())
		}
		borrows = borrows || data.BorrowsTrash(rd, share, c)
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.served(h, share.SlotOf(subject(c, share)))
	if !borrows || !share.Spread() {
		return s.settled(ctx, r, h, c, id)
	}
	c.Version = max(c.Version, data.SpreadVersion)
	x := &crossing{s: s, r: r, h: h, c: c, id: id, home: share.Number, names: namesOf(c)}
	for wait := (backoff{}); ; {
		if res, err := x.attempt(ctx); !errors.Is(err, errTaken) {
			return res, err
		}
		if err := wait.pause(ctx, ""); err != nil {
			return nil, err
		}
	}
}

// chooseSlot gives a new directory a slot by its name, if it is one of those that are spread.
func (s *Service) chooseSlot(rd storage.Reader, g dc.GroupID, share data.Share, m *command.DataMake) {
	if m.Mode&file.TypeMask != file.Dir || share.Groups == 0 || share.Dirs == file.SpreadNone {
		return
	}
	dir, err := data.Inode(rd, file.Ino(m.Parent))
	if err != nil || share.Dirs == file.SpreadTop && file.Ino(dir.Parent) != file.Root && dir.Nlink-2 < file.SpreadWide && !s.sheds(g, share.SlotOf(file.Ino(m.Parent))) {
		return
	}
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, m.Parent), m.Name...))
	slot := binary.BigEndian.Uint32(sum[:])%share.Groups + uint32(sum[4])%(file.Slots/file.MaxGroups)*file.MaxGroups
	m.Slot = &slot
}

// namesOf gives the entries that c will look at, in whichever directory.
func namesOf(c *command.DataCommand) [][]byte {
	switch op := c.Op.(type) {
	case *command.DataCommand_Link:
		return [][]byte{op.Link.Name}
	case *command.DataCommand_Unlink:
		return [][]byte{op.Unlink.Name}
	case *command.DataCommand_Rename:
		return [][]byte{op.Rename.Name, op.Rename.NewName}
	case *command.DataCommand_CloneTree:
		var names [][]byte
		for _, e := range op.CloneTree.Entries {
			names = append(names, e.Name)
		}
		return names
	}
	return nil
}

// A crossing is a change in a group that is one of several.
type crossing struct {
	s     *Service
	r     replica.Replica
	h     *dcpb.Header
	c     *command.DataCommand
	id    dc.RequestID
	home  uint32
	names [][]byte
}

// errTaken ends an attempt that has proposed nothing, and has given back what it had: nobody waits with a loan in hand.
var errTaken = errors.New("an inode is reserved for another change")

// attempt borrows, proposes and settles. A caller's interrupt does not end it, for others would wait until its loans are recalled.
func (x *crossing) attempt(ctx context.Context) (*command.DataResult, error) {
	x.c.Loans = nil
	lack, err := x.lack(ctx)
	if err != nil {
		return nil, err
	}
	if lack == nil {
		return x.s.settled(ctx, x.r, x.h, x.c, x.id)
	}
	ctx, cancel := uninterrupted(ctx)
	defer cancel()
	var refusal error
	for lack != nil && err == nil && refusal == nil {
		if err = x.borrow(ctx, lack); err == nil {
			lack, err = x.lack(ctx)
		} else if !errors.Is(err, errTaken) && !unknown(err) {
			refusal, err = err, nil
		}
	}
	if err != nil {
		x.settle(ctx, nil)
		return nil, err
	}
	var delegated file.Ino
	err = x.r.Local(func(rd storage.Reader) error { delegated = data.Blocker(rd, x.c); return nil })
	if err != nil || delegated != 0 {
		x.settle(ctx, nil)
		return nil, cmp.Or(err, x.s.recallInode(ctx, x.r, delegated, 0), errTaken)
	}
	res, err := x.s.settled(ctx, x.r, x.h, x.c, x.id)
	if err == nil || !unknown(err) {
		x.settle(ctx, res.GetDecided())
	}
	if refusal != nil && dc.KindOf(err) == dc.WrongEpoch {
		err = refusal
	}
	return res, err
}

// lack tries the command with the loans that it has. The state must be as new as those: to a deposed leader an entry that was lent would name nothing.
func (x *crossing) lack(ctx context.Context) (lack *data.Lack, err error) {
	try := func(rd storage.Reader) error {
		if len(x.c.Loans) == 0 {
			x.c.Round = data.LoadShare(rd).Round
		}
		lack = data.Lacks(rd, x.c)
		return nil
	}
	if len(x.c.Loans) == 0 {
		err = x.r.Local(try)
	} else {
		err = x.r.View(ctx, try)
	}
	return lack, err
}

func (x *crossing) borrow(ctx context.Context, lack *data.Lack) error {
	for _, name := range lack.Names {
		if !slices.ContainsFunc(x.names, func(n []byte) bool { return bytes.Equal(n, name) }) {
			x.names = append(x.names, name)
		}
	}
	if lack.Name != nil {
		x.names = append(x.names, lack.Name)
	}
	if lack.Here || lack.Name != nil {
		return errTaken
	}
	l := &command.DataLend{Id: rand.Uint64(), Home: x.home, Round: x.c.Round, Ino: uint64(lack.Ino), Names: x.names}
	if more := len(x.c.Loans) - singleLoans; more >= 0 && lack.Names == nil {
		l.Above = 4 << min(more, 8)
	}
	limit, m := askTimeout, x.c.GetMake()
	if lack.Fresh {
		l.Slot = new(uint32(lack.Ino.Slot()))
	}
	chosen := lack.Fresh && m != nil && m.Slot != nil
	if chosen {
		limit = briefTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	res, err := x.s.askFenced(ctx, x.id.Fence, x.s.groupOf(lack.Ino), &command.DataCommand{Op: &command.DataCommand_Lend{Lend: l}})
	switch {
	case err == nil:
		x.c.Loans = append(x.c.Loans, res.Loan)
	case dc.KindOf(err) == dc.WrongEpoch:
		return errTaken
	case chosen && unknown(err): // the directory can as well be where its parent is
		m.Slot = nil
		return errTaken
	}
	return err
}

// settle ends the loans, of a command that will not be applied from now on. What does not succeed soon is left to [Service.tendLoans].
func (x *crossing) settle(ctx context.Context, decided []uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), briefTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, l := range x.c.Loans {
		wg.Go(func() {
			if slices.Contains(decided, l.Id) {
				_ = x.s.tell(ctx, x.r, l.Id)
			} else {
				_, _ = x.s.ask(ctx, int(l.Lender), settlement(&command.DataSettle{Id: l.Id}))
			}
		})
	}
	wg.Wait()
}

func settlement(s *command.DataSettle) *command.DataCommand {
	return &command.DataCommand{Version: data.SpreadVersion, Op: &command.DataCommand_Settle{Settle: s}}
}

// unknown tells whether a command that failed so may have been applied, or may be yet. Only what is known to be a refusal is not.
func unknown(err error) bool {
	switch dc.KindOf(err) {
	case dc.Invalid, dc.NotFound, dc.Exists, dc.NotEmpty, dc.NotDir, dc.IsDir, dc.Denied, dc.NotOwner, dc.TooLarge, dc.NameTooLong, dc.NoSpace, dc.Stale,
		dc.Unsupported, dc.TooManyLinks, dc.WrongEpoch, dc.OverQuota:
		return false
	}
	return true
}

// uninterrupted has only ctx's deadline.
func uninterrupted(ctx context.Context) (context.Context, context.CancelFunc) {
	until, ok := ctx.Deadline()
	if !ok {
		until = time.Now().Add(dc.OpTimeout)
	}
	return context.WithDeadline(context.WithoutCancel(ctx), until)
}

// A backoff paces the looks at an inode that is lent, at random: two changes that want each other's must not keep in step.
type backoff struct{ last time.Duration }

func (b *backoff) pause(ctx context.Context, op string) error {
	b.last = retry.Backoff{First: firstWait, Max: longestWait}.After(b.last)
	if !retry.Sleep(ctx, retry.Around(b.last)) {
		return dc.Errorf(dc.Unavailable, op, "",
			"waiting for a change in another data group, or for a slot to finish moving: %w", ctx.Err())
	}
	return nil
}
