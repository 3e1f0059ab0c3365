package data_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// A successor is a data group whose leases never expire, so that only a hand-over ends a new leader's wait. Its one
// replica succeeds itself.
type successor struct {
	*replica.Memory
	local *rpc.Local
	term  atomic.Uint64

	sessions []uint64 // of the last hand-over
}

func (r *successor) Term() dc.Term       { return dc.Term(r.term.Load()) }
func (r *successor) HandedOver() dc.Term { return r.Term() }

func (r *successor) Leading(g dc.GroupID) (replica.Replica, error) {
	_, err := r.Memory.Leading(g)
	return r, err
}

func (r *successor) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return r.local, nil }

type oneGroup struct{}

func (oneGroup) Group(string) (dc.GroupID, error) { return datatest.Group, nil }
func (oneGroup) Replicas(dc.GroupID) []dc.NodeID  { return []dc.NodeID{1} }

func newSuccessor(t *testing.T) *successor {
	r := &successor{local: rpc.NewLocal()}
	r.term.Store(1)
	kind := data.New(data.Config{
		Replicas: r, Lease: time.Hour,
		HandOver: func(_ context.Context, _ dc.GroupID, _ dc.Term, sessions []uint64) error {
			r.sessions = sessions
			return nil
		},
	}).Kind()
	lead, made := kind.Lead, make(chan struct{})
	kind.Lead = func(ctx context.Context, _ replica.Replica) { <-made; lead(ctx, r) }
	kind.Register(r.local)
	r.Memory = replica.NewMemory(datatest.Group, kind)
	close(made)
	t.Cleanup(r.Close)
	return r
}

func (r *successor) client(t *testing.T, n dc.NodeID) *client.Data {
	began := time.Now().Add(-time.Hour)
	d := client.NewData(client.New(client.Config{Node: n, Nodes: r, Directory: oneGroup{}}),
		client.DataConfig{Clock: func() time.Duration { return time.Since(began) }})
	t.Cleanup(d.Close)
	return d
}

// slowHolder is a node that has its claims back when it is told to.
type slowHolder struct {
	file.ClaimHolder
	reclaimed chan struct{}
}

func (h slowHolder) Reclaim(ctx context.Context) error {
	select {
	case <-h.reclaimed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestAHandOverEndsTheWaitOnlyWhenItIsComplete(t *testing.T) { synctest.Test(t, handOvers) }

func handOvers(t *testing.T) {
	r := newSuccessor(t)
	writer, reader, holder := r.client(t, 1), r.client(t, 2), slowHolder{reclaimed: make(chan struct{})}
	reader.SetClaimHolder(holder)
	handOver := func(term dc.Term, sessions []uint64) {
		t.Helper()
		if err := writer.HandOver(as(t, 1), datatest.Group, term, sessions); err != nil {
			t.Fatal(err)
		}
	}
	chmod := func(mode uint32, within time.Duration) error {
		ctx, cancel := context.WithTimeout(as(t, 1), within)
		defer cancel()
		_, err := writer.SetAttr(ctx, file.Root, file.SetAttr{Mode: &mode})
		return err
	}
	waits := func(why string) {
		t.Helper()
		if err := chmod(0o700, time.Second); !errors.Is(err, dc.Unavailable) {
			t.Fatalf("a change %s: %v", why, err)
		}
	}
	seen := func(mode uint32) {
		t.Helper()
		if err := chmod(mode, time.Minute); err != nil {
			t.Fatal(err)
		}
		wait(t, "a lease", func() bool {
			if a, err := reader.Stat(as(t, 2), file.Root, 0); err != nil || a.Mode&0o777 != mode {
				t.Fatalf("got the mode %o, %v; want %o", a.Mode, err, mode)
			}
			_, left := reader.Leased(file.Root)
			return left > 0
		})
	}
	next := func(terms uint64) {
		r.Resign()
		r.term.Add(terms)
		r.Lead()
	}
	handOver(0, nil)
	seen(0o750)

	next(1)
	handOver(1, r.sessions)
	waits("before a holder has reclaimed")
	close(holder.reclaimed)
	seen(0o751)

	next(2)
	handOver(2, r.sessions)
	waits("after another node may have led")
}

func TestAReadThatWaitsForALeaseFailsWhenTheTermEnds(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3)
	a := create(t, c, "f")
	stat := func(n dc.NodeID, within time.Duration) (uint32, error) {
		ctx, cancel := context.WithTimeout(as(t, n), within)
		defer cancel()
		got, err := c.Client(n).Stat(ctx, a.Ino, 0)
		return got.Mode & 0o777, err
	}
	leased(t, c, 2, a.Ino)
	c.Deafen(2, true)
	ctx, cancel := context.WithCancel(as(t, 1))
	changed := make(chan struct{})
	defer func() { cancel(); <-changed }()
	go func() {
		defer close(changed)
		_, _ = c.Client(1).SetAttr(ctx, a.Ino, file.SetAttr{Mode: new(uint32(0o400))})
	}()
	wait(t, "the change", func() bool { mode, err := stat(3, 10*time.Millisecond); return err != nil || mode == 0o400 })
	defer time.AfterFunc(10*time.Millisecond, c.Meta.Resign).Stop()
	if mode, err := stat(3, 100*time.Millisecond); err == nil && mode == 0o400 {
		if old, err := stat(2, time.Millisecond); err == nil && old != mode {
			t.Errorf("node 2 answers with the mode %o after node 3 has seen %o", old, mode)
		}
	}
}

// pagesHolder is a node whose kernel has pages of a file, and never drops them.
type pagesHolder struct {
	slowHolder
	recalled chan struct{}
}

func (h pagesHolder) InUse(file.Ino) file.Claim { return file.ClaimCache }

func (h pagesHolder) Recall(ctx context.Context, _ file.Ino, _ file.Claim, _ func()) {
	close(h.recalled)
	<-ctx.Done()
}

func TestAChangeThatWaitsForPagesDoesNotReturnWhenTheTermEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newSuccessor(t)
		writer, reader, holder := r.client(t, 1), r.client(t, 2), pagesHolder{recalled: make(chan struct{})}
		reader.SetClaimHolder(holder)
		if err := writer.HandOver(as(t, 1), datatest.Group, 0, nil); err != nil {
			t.Fatal(err)
		}
		a, _, err := writer.Make(as(t, 1), file.Make{Dir: file.Root, Name: "f", Mode: file.Regular | 0o644})
		if err = errors.Join(err, reader.Claim(as(t, 2), a.Ino, file.ClaimCache, false)); err != nil {
			t.Fatal(err)
		}
		go func() { <-holder.recalled; r.Resign() }()
		_, err = writer.SetAttr(as(t, 1), a.Ino, file.SetAttr{Size: new(int64(1))})
		if !errors.Is(err, dc.Unavailable) {
			t.Errorf("the change has returned %v while another node has its old pages", err)
		}
	})
}
