package data_test

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
)

// alone has s lead a group without nodes or clients, and gives the header of root's requests.
func alone(t *testing.T, s *data.Service, kind replica.Kind) *dcpb.Header {
	m := replica.NewMemory(datatest.Group, kind)
	t.Cleanup(m.Close)
	s.SetReplicas(m)
	h := &dcpb.Header{Group: uint64(datatest.Group), Principal: rpc.PrincipalHeader(dc.System(1))}
	wait(t, "it leads", func() bool { _, err := s.Space(t.Context(), &dcpb.DataSpaceRequest{Header: h}); return err == nil })
	return h
}

// forgetful is a machine with a fault: it does not write entries of the name "forgotten" in the root.
type forgetful struct{ storage.Machine }

func (f forgetful) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	return f.Machine.Apply(forgetfulTx{tx}, body)
}

type forgetfulTx struct{ storage.Tx }

func (tx forgetfulTx) Set(key, value []byte) {
	if !bytes.HasSuffix(key, append([]byte{byte(file.Root)}, "forgotten"...)) {
		tx.Tx.Set(key, value)
	}
}

func TestACheckRepairsWhenItIsAskedToAndAllNodesCan(t *testing.T) {
	var old error = dc.Errorf(dc.Unsupported, "", "", "")
	s := data.New(data.Config{Lease: 10 * time.Millisecond, Repairs: func() error { return old }})
	kind := s.Kind()
	sound := kind.Machine
	kind.Machine = func() storage.Machine { return forgetful{sound()} }
	h := alone(t, s, kind)
	ctx := t.Context()
	made, err := s.Make(ctx, &dcpb.DataMakeRequest{Header: h, Parent: uint64(file.Root), Name: []byte("forgotten"), Mode: file.Regular})
	if err != nil {
		t.Fatal(err)
	}
	check := func(repair bool, wantFound, wantMended int) {
		t.Helper()
		found, mended := 0, 0
		for _, part := range data.CheckParts()[:3] {
			out, err := s.Check(ctx, &dcpb.DataCheckRequest{Header: h, Part: part, Repair: repair})
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range out.Findings {
				if found++; f.Mended {
					mended++
				}
			}
		}
		if found != wantFound || mended != wantMended {
			t.Fatalf("found %d and mended %d, want %d and %d", found, mended, wantFound, wantMended)
		}
	}
	check(true, 1, 0)
	old = nil
	check(false, 1, 0)
	check(true, 1, 1)
	check(false, 0, 0)
	at := uint64(file.Root)
	for _, name := range []string{file.LostAndFound, "forgotten"} {
		out, err := s.Lookup(ctx, &dcpb.DataLookupRequest{Header: h, Parent: at, Name: []byte(name)})
		if err != nil {
			t.Fatal(err)
		}
		at = out.Attr.Ino
	}
	if at != made.Attr.Ino {
		t.Errorf("found is inode %d, want %d", at, made.Attr.Ino)
	}
}

// Counting all references is one call, however many files there are.
func TestAPageOfACheckHasAllOfItsCallersTime(t *testing.T) {
	var left time.Duration
	c := datatest.New(t, 1, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataCheckRequest); ok {
			at, _ := ctx.Deadline()
			left = time.Until(at)
		}
		return deliver(ctx)
	}))
	ctx, cancel := context.WithTimeout(as(t, 1), time.Hour)
	defer cancel()
	if _, err := c.Client(1).Check(ctx, 0, &dcpb.DataCheckRequest{Part: "references"}); err != nil || left < time.Minute {
		t.Errorf("it had %v: %v", left, err)
	}
}

func TestABlockThatIsDeletedWhileItIsCheckedIsNotLost(t *testing.T) {
	type checking struct{}
	var meanwhile func()
	c := datatest.New(t, 2, datatest.Care(-1), datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.BlockHaveRequest); ok && ctx.Value(checking{}) != nil {
			meanwhile()
		}
		return deliver(ctx)
	}))
	a := create(t, c, "f")
	old := write(t, c, 1, a.Ino, 0, []byte("old"))
	meanwhile = sync.OnceFunc(func() {
		write(t, c, 1, a.Ino, 0, []byte("new"))
		wait(t, "the block is deleted", func() bool { return c.Store(1).Verify(old.Block) != nil && c.Store(2).Verify(old.Block) != nil })
	})
	wait(t, "the nodes are known", func() bool { st, err := c.Client(1).Care(as(t, 1)); return err == nil && len(st.Stores) == 2 })
	h := &dcpb.Header{Group: uint64(datatest.Group), Principal: rpc.PrincipalHeader(dc.System(1))}
	out, err := c.Service.Check(context.WithValue(t.Context(), checking{}, true), &dcpb.DataCheckRequest{Header: h, Part: "blocks"})
	if err != nil || out.Checked != 1 || len(out.Findings) > 0 {
		t.Errorf("got %v, %v", out, err)
	}
}

// After a start of all nodes, a leader of files may be there before meta's has heard of anybody, and before connections are.
func TestABlockIsNotLostWhileItsNodesAreNotHeardFrom(t *testing.T) {
	for _, tc := range []struct {
		name string
		said data.Member
		cut  bool
		over time.Duration // when they are back
		want []string
	}{
		{name: "down for a moment", over: 3 * time.Second},
		{name: "up, and not reached for a moment", said: data.Member{Up: true}, cut: true, over: time.Second},
		{name: "down for long", over: time.Minute, want: []string{"unasked"}},
		{name: "dead", said: data.Member{Dead: true}, over: time.Minute, want: []string{"lost"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := datatest.New(t, 4, datatest.Groups(1), datatest.Care(-1))
				l, err := c.Client(2).WriteBlock(as(t, 2), file.Root, []byte("x"))
				if err != nil {
					t.Fatal(err)
				}
				l.Nodes = besides(l) // node 1 has to answer the check
				commit := file.Commit{Ino: create(t, c, "f").Ino, Mtime: 1, Blocks: []file.Location{l}, Pieces: []file.Piece{{Len: 1, Block: l.Block}}}
				all := func(m data.Member, cut bool) {
					for _, n := range l.Nodes {
						c.Say(n, m)
						c.Cut(n, cut)
					}
				}
				all(tc.said, tc.cut)
				time.Sleep(time.Second)
				if _, err := c.Client(1).Commit(as(t, 1), commit); err != nil {
					t.Fatal(err)
				}
				newLeaders(c)
				defer time.AfterFunc(tc.over, func() { all(data.Member{Up: true}, false) }).Stop()
				x := treeOf(t, c, 1)
				time.Sleep(time.Second / 2)
				if st, err := x.d.Care(x.ctx()); err != nil || (st.Lost > 0) != tc.said.Dead {
					t.Errorf("the status is %v, %v", st, err)
				}
				out, err := x.d.Check(x.ctx(), 0, &dcpb.DataCheckRequest{Part: "blocks"})
				x.must(err)
				var got []string
				for _, f := range out.Findings {
					if f.What != "few" {
						got = append(got, f.What)
					}
				}
				if out.Checked != 1 || !slices.Equal(got, tc.want) {
					t.Errorf("got %v, want %q", out, tc.want)
				}
				time.Sleep(5 * time.Second)
				if st, err := x.d.Care(x.ctx()); err != nil || st.Blocks != 1 || int(st.Lost) != len(tc.want) {
					t.Errorf("later the status is %v, %v", st, err)
				}
			})
		})
	}
}

func TestALongFirstRoundCountsNothingAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		c := datatest.New(t, 1, datatest.Groups(1), datatest.Care(-1), datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, ok := request.(*dcpb.BlockHaveRequest); ok && slow.Swap(false) {
				time.Sleep(20 * time.Second)
				return errLost
			}
			return deliver(ctx)
		}))
		write(t, c, 1, create(t, c, "f").Ino, 0, []byte("x"))
		time.Sleep(time.Second)
		slow.Store(true)
		newLeaders(c)
		time.Sleep(25 * time.Second)
		if st, err := c.Client(1).Care(as(t, 1)); err != nil || st.Blocks != 1 || st.Lost > 0 {
			t.Errorf("the status is %v, %v", st, err)
		}
	})
}

func TestWhyANodeThatIsUpDoesNotAnswerIsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const why = "the disk is on fire"
		c := datatest.New(t, 1, datatest.Groups(1), datatest.Care(-1), datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, ok := request.(*dcpb.BlockHaveRequest); ok {
				return dc.Errorf(dc.Internal, "", "", why)
			}
			return deliver(ctx)
		}))
		write(t, c, 1, create(t, c, "f").Ino, 0, []byte("x"))
		newLeaders(c)
		time.Sleep(20 * time.Second)
		if st, err := c.Client(1).Care(as(t, 1)); err != nil || !strings.Contains(st.LastError, why) {
			t.Errorf("the status is %v, %v", st, err)
		}
		out, err := c.Client(1).Check(as(t, 1), 0, &dcpb.DataCheckRequest{Part: "blocks"})
		if err != nil || len(out.Findings) != 1 || !strings.Contains(out.Findings[0].Text, why) {
			t.Errorf("the check finds %v, %v", out, err)
		}
	})
}
