package data_test

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	service "missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/machine/data"
)

func TestAWorkerReadsOnlyThePartOfABlockThatItsFileHas(t *testing.T) {
	t.Parallel()
	g, ctx := newGuardedTree(t), t.Context()
	secret, part := g.make("secret", file.Regular|0o600), g.make("part", file.Regular|0o644)
	cut := g.make("cut", file.Regular|0o644)
	l, err := g.d.WriteBlock(ctx, secret, make([]byte, 30_000))
	g.must(err)
	_, err = g.d.Commit(ctx, file.Commit{
		Ino: secret, Blocks: []file.Location{l}, Pieces: []file.Piece{{Len: 30_000, Block: l.Block}},
	})
	g.must(err)
	for _, c := range []file.Clone{{To: part, FromOff: 10_000, Len: 10_000}, {To: cut, Len: 30_000}} {
		c.From = secret
		_, _, err = g.d.Clone(ctx, c)
		g.must(err)
	}
	read := func(ino file.Ino, off int64, length uint32) error {
		return g.c.Service.Guard()[dcpb.Block_Read_FullMethodName].Check(ctx, &guard.Call{
			Who: onWorker(), Worker: true, Modes: true,
			Request: &dcpb.BlockReadRequest{Block: l.Block.Bytes(), Ino: uint64(ino), Off: off, Len: length},
		})
	}
	g.must(read(cut, 0, dc.MiB))
	_, err = g.d.SetAttr(ctx, cut, file.SetAttr{Size: new(int64(100))})
	g.must(err)
	g.must(errors.Join(read(cut, 0, 100), read(part, 10_000, 10_000), read(part, 19_999, 1)))
	for what, err := range map[string]error{
		"what was cut off": read(cut, 0, 101), "only that": read(cut, 100, 1),
		"before a cloned range": read(part, 9_999, 2), "after it": read(part, 19_999, 2),
		"far after it": read(part, math.MaxInt64, 2), "before the block": read(part, -1, 20_000),
	} {
		if !errors.Is(err, dc.NotFound) {
			t.Errorf("%s: got %v, want a refusal", what, err)
		}
	}
}

// oneJob is a cluster in which each worker runs one job of guardedUID.
type oneJob struct{}

func (oneJob) Logins(context.Context, []uint64) ([]*dcpb.AuthLogin, error) { return nil, nil }

func (oneJob) Placed(_ context.Context, nodes []uint64) (all []*work.Placed, _ error) {
	for _, n := range nodes {
		owner := &work.Owner{Uid: guardedUID, Gid: guardedUID}
		all = append(all, &work.Placed{Node: n, Job: 1, Name: "job", Owner: owner})
	}
	return all, nil
}

// workerKeeps returns a function that calls KeepLocks as a worker, and returns nil if the guard refuses that.
func (g *guardedTree) workerKeeps() func(*dcpb.DataKeepLocksRequest) *dcpb.DataKeepLocksReply {
	const worker = 2
	t, ctx := g.t, g.t.Context()
	records := guard.NewRecords(oneJob{}, time.Now)
	var running sync.WaitGroup
	running.Go(func() { records.Run(ctx) })
	t.Cleanup(running.Wait)
	gate := guard.New(guard.Config{
		Self: 1, Worker: func(context.Context) dc.NodeID { return worker }, Rules: g.policy.Rules, Records: records,
		Audit: func(dc.AuditEvent) {},
	})
	g.must(gate.Add(g.c.Service.Guard()))
	return func(q *dcpb.DataKeepLocksRequest) (out *dcpb.DataKeepLocksReply) {
		q.Header = &dcpb.Header{Group: uint64(datatest.Group), Principal: rpc.PrincipalHeader(dc.System(worker))}
		ctx, err := gate.Remote().Enter(ctx, dcpb.Data_KeepLocks_FullMethodName)
		g.must(err)
		if err = gate.Remote().Admit(ctx, dcpb.Data_KeepLocks_FullMethodName, q); errors.Is(err, dc.Denied) {
			return nil
		}
		g.must(err)
		wait(t, "an answer", func() bool { out, err = g.c.Service.KeepLocks(ctx, q); return err == nil })
		return out
	}
}

// silentLeaders answers no question about permissions while it is told so.
type silentLeaders struct {
	service.Leaders
	silent atomic.Bool
}

func (l *silentLeaders) Permit(ctx context.Context, a file.Access) (string, error) {
	if l.silent.Load() {
		<-ctx.Done()
		return "", ctx.Err()
	}
	return l.Leaders.Permit(ctx, a)
}

func TestAWorkerKeepsItsLocksUntilTheirGroupAnswers(t *testing.T) {
	for mode, allowed := range map[uint32]bool{0o644: true, 0o600: false} {
		synctest.Test(t, func(t *testing.T) {
			g := newGuardedTree(t)
			leaders := &silentLeaders{Leaders: g.d}
			g.c.Service.SetAccess(service.AccessConfig{
				Auth: &g.policy, Leaders: leaders, Now: time.Now, Worker: func(dc.NodeID) (_, _ bool) { return false, true },
			})
			dir := "d"
			for g.d.GroupOf(g.make(dir, file.Dir|0o755).Slot()) == 0 {
				dir += "d"
			}
			held := []*dcpb.DataFileLock{{Ino: uint64(g.make(dir+"/f", file.Regular|mode))}}
			keep := g.workerKeeps()
			keep(&dcpb.DataKeepLocksRequest{Session: 1, Register: true})
			g.c.Meta.Resign()
			g.c.Meta.Lead()
			epoch := keep(&dcpb.DataKeepLocksRequest{Session: 1}).Epoch
			leaders.silent.Store(true)
			claim := &dcpb.DataKeepLocksRequest{Session: 1, Epoch: epoch, Claim: true, Divisible: true, Number: 1, Held: held}
			renewal := &dcpb.DataKeepLocksRequest{Session: 1, Epoch: epoch}
			if !keep(claim).GetKnown() || !keep(renewal).GetKnown() {
				t.Fatal("the lock is lost while its group is silent")
			}
			leaders.silent.Store(false)
			if out := keep(renewal); out.GetKnown() != allowed {
				t.Errorf("mode %o: the renewal is answered with %v", mode, out)
			}
		})
	}
}

func TestAWorkerReclaimsOnlyLocksThatItsUsersCouldTake(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	g.make("d", file.Dir|0o755)
	public, private := g.make("d/public", file.Regular|0o644), g.make("d/private", file.Regular|0o600)
	keep := g.workerKeeps()
	for _, session := range []uint64{1, 2, 3} {
		keep(&dcpb.DataKeepLocksRequest{Session: session, Register: true})
	}
	g.c.Meta.Resign()
	g.c.Meta.Lead()
	epoch := keep(&dcpb.DataKeepLocksRequest{Session: 1}).Epoch
	for session, ino := range map[uint64]file.Ino{1: public, 2: private} {
		held := []*dcpb.DataFileLock{{Ino: uint64(ino), Exclusive: true}}
		out := keep(&dcpb.DataKeepLocksRequest{Session: session, Epoch: epoch, Claim: true, Number: 1, Held: held})
		if out.Known != (ino == public) || out.Lost != (ino == private) {
			t.Errorf("the claim of session %d is answered with %v", session, out)
		}
	}
	held := []*dcpb.DataFileLock{{Ino: uint64(public), Start: 1, End: 1}, {Ino: uint64(private)}}
	claim := func(number uint64, held []*dcpb.DataFileLock) *dcpb.DataKeepLocksReply {
		return keep(&dcpb.DataKeepLocksRequest{
			Session: 3, Epoch: epoch, Claim: true, Divisible: true, Number: number, Held: held,
		})
	}
	if out := claim(1, held); out.Known || out.Lost || len(out.Refused) != 1 || out.Refused[0] != uint64(private) {
		t.Errorf("a claim of both files is answered with %v", out)
	}
	if out := claim(2, held[:1]); !out.Known || len(out.Refused) > 0 {
		t.Errorf("the claim of the rest is answered with %v", out)
	}
}

func TestCommandsOf013WaitForItsGate(t *testing.T) {
	t.Parallel()
	closed := func() error { return dc.Errorf(dc.Unsupported, "", "", "not finalized") }
	c, ctx := datatest.New(t, 1, datatest.Groups(2), datatest.Format013(closed)), as(t, 1)
	d := c.Client(1)
	f, _, err := d.Make(ctx, file.Make{Dir: file.Root, Name: "f", Mode: file.Regular | 0o644})
	if err := errors.Join(err, d.Configure(ctx, file.Root, file.Settings{Trash: time.Hour})); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Commit(ctx, file.Commit{Ino: f.Ino, KeepSize: true}); !errors.Is(err, dc.Unsupported) {
		t.Errorf("a commit beyond the end: %v", err)
	}
	filled := file.Make{Dir: file.Root, Name: "g", Mode: file.Regular, Exclusive: true, Fill: &file.Fill{}}
	if _, _, err := d.Make(ctx, filled); !errors.Is(err, dc.Unsupported) {
		t.Errorf("a creation with content: %v", err)
	}
	_ = c.Groups[1].Local(func(rd storage.Reader) error {
		if use := data.LoadTrashUse(rd); use != data.TrashUnknown {
			t.Errorf("data/1 has stored %q", use)
		}
		return nil
	})
}

func TestAGrowingTruncateKeepsManyReservedExtents(t *testing.T) {
	t.Parallel()
	const extents = 1100
	g, ctx := newGuardedTree(t), t.Context()
	f := g.make("f", file.Regular|0o644)
	for first := int64(0); first < extents; first += 100 {
		l, err := g.d.WriteBlock(ctx, f, []byte{0})
		g.must(err)
		c := file.Commit{Ino: f, Blocks: []file.Location{l}, KeepSize: true}
		for i := range int64(100) {
			c.Pieces = append(c.Pieces, file.Piece{Off: 10 + 2*(first+i), Len: 1, Block: l.Block})
		}
		_, err = g.d.Commit(ctx, c)
		g.must(err)
	}
	a, err := g.d.SetAttr(ctx, f, file.SetAttr{Size: new(int64(5))})
	if g.must(err); a.Size != 5 || a.Allocated != extents {
		t.Errorf("the size is %d, and %d bytes are allocated", a.Size, a.Allocated)
	}
}
