package data_test

import (
	"context"
	"encoding/binary"
	"io"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/data/maintain"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// checkReplies is the stream of a check.
type checkReplies struct {
	grpc.ServerStream
	ctx context.Context
	all []*dcpb.AdminDataCheckReply
}

func (s *checkReplies) Context() context.Context { return s.ctx }

func (s *checkReplies) Send(r *dcpb.AdminDataCheckReply) error {
	s.all = append(s.all, r)
	return nil
}

func runCheck(t *testing.T, c *datatest.Cluster, repair bool) ([]*dcpb.AdminDataCheckReply, error) {
	out, admin := &checkReplies{ctx: t.Context()}, maintain.NewAdmin(&maintain.Node{ID: 1, Files: c.Client(1)})
	err := admin.DataCheck(&dcpb.AdminDataCheckRequest{Repair: repair}, out)
	return out.all, err
}

func TestACheckWaitsForALongScanWhileItsGroupAnswers(t *testing.T) {
	for _, silent := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const scan = 12 * time.Minute
			var c *datatest.Cluster
			slow := func(ctx context.Context, request any, deliver func(context.Context) error) error {
				if q, ok := request.(*dcpb.DataCheckRequest); ok && q.Part == "references" {
					c.Stall(1, silent)
					if err := sleepOrEnd(ctx, scan); err != nil {
						return err
					}
				}
				return deliver(ctx)
			}
			c = datatest.New(t, 1, datatest.Care(-1), datatest.Through(slow))
			began := time.Now()
			_, err := runCheck(t, c, false)
			if took := time.Since(began); (err != nil) != silent || (took < scan) != silent {
				t.Errorf("with a silent group (%t) the check ends after %v: %v", silent, took, err)
			}
		})
	}
}

// An oldStore is a connection to a node whose blocks are old, and so many that a collection takes a minute.
type oldStore struct{ grpc.ClientConnInterface }

func (s oldStore) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if err := s.ClientConnInterface.Invoke(ctx, method, args, reply, opts...); err != nil {
		return err
	}
	switch r := reply.(type) {
	case *dcpb.BlockListReply:
		for i := range r.AgeMs {
			r.AgeMs[i] += file.OrphanAge.Milliseconds()
		}
	case *dcpb.BlockCollectReply:
		return sleepOrEnd(ctx, time.Minute)
	}
	return nil
}

func TestACheckReportsAndCollectsManyOrphans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const orphans = 600
		line := func(_, _ dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface { return oldStore{cc} }
		c := datatest.New(t, 1, datatest.Care(-1), datatest.Over(line))
		for i := range orphans {
			if err := c.Store(1).PutBlock(file.BlockPut{Block: hollowID(i), Data: []byte("x")}); err != nil {
				t.Fatal(err)
			}
		}
		replies, err := runCheck(t, c, true)
		found := map[string]int{}
		for _, r := range replies {
			if len(r.Findings) >= orphans {
				t.Error("one message has all findings, so its size has no bound")
			}
			for _, f := range r.Findings {
				found[f.What]++
			}
		}
		if err != nil || len(found) != 1 || found["orphan"] != orphans {
			t.Errorf("the findings are %v, want %d orphans: %v", found, orphans, err)
		}
	})
}

// The leader that began the check had less memory, or more blocks.
func TestACheckOfReferencesKeepsItsNumberOfPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, passes = 7, 3
		c := datatest.New(t, 1)
		ino := create(t, c, "f").Ino
		for i := range int64(blocks) {
			write(t, c, 1, ino, i*5000, []byte("x"))
		}
		q := &dcpb.DataCheckRequest{Part: "references", From: binary.BigEndian.AppendUint64(make([]byte, 8), passes)}
		var checked, pages uint64
		for ; len(q.From) > 0; pages++ {
			r, err := c.Client(1).Check(dc.WithPrincipal(t.Context(), dc.System(1)), 0, q)
			if err != nil || len(r.Findings) > 0 {
				t.Fatal(r, err)
			}
			checked, q.From = checked+r.Checked, r.Next
		}
		if checked != blocks || pages != passes {
			t.Errorf("%d blocks were checked in %d passes, want %d in %d", checked, pages, blocks, passes)
		}
	})
}

// A slowSender sends nothing until its context ends.
type slowSender struct {
	dcpb.Block_PutServer
	ctx      context.Context
	admitted atomic.Int64
}

func (s *slowSender) Context() context.Context { return s.ctx }

func (s *slowSender) Recv() (*dcpb.BlockPutRequest, error) {
	s.admitted.Add(1)
	<-s.ctx.Done()
	return nil, io.EOF
}

func TestANodeWithMoreMemoryReceivesMoreBlocksAtOnce(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for limit, want := range map[int64]int64{dc.GiB: 16, 16 * dc.GiB: 64, 1024 * dc.GiB: 256, 1<<63 - 1: 16} {
		debug.SetMemoryLimit(limit)
		synctest.Test(t, func(t *testing.T) {
			blocks, sender := data.NewBlocks(nil), &slowSender{ctx: t.Context()}
			for range 300 {
				go func() { _ = blocks.Put(sender) }()
			}
			synctest.Wait()
			if got := sender.admitted.Load(); got != want {
				t.Errorf("with a limit of %d bytes it receives %d blocks at once, want %d", limit, got, want)
			}
		})
	}
}

func TestACheckSaysWhichCopiesItCouldNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		noReads := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, ok := request.(*dcpb.BlockVerifyRequest); ok {
				return errLost
			}
			return deliver(ctx)
		}
		x := treeOf(t, datatest.New(t, 1, datatest.Care(-1), datatest.Through(noReads)), 1)
		x.run("create f")
		write(t, x.c, 1, x.ino("f"), 0, []byte("in a block"))
		out, err := x.d.Check(x.ctx(), 0, &dcpb.DataCheckRequest{Part: "blocks", Read: true})
		if err != nil || len(out.Findings) != 1 || out.Findings[0].What != "unasked" {
			t.Errorf("got %v, %v; want a finding that the node has not read its copy", out, err)
		}
	})
}
