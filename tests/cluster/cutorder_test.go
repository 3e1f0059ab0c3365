package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/cut"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

const chainCount = 4

// chains write their steps 1, 2, ... in turn to a table and to /dc/lock, each after the one before has returned. They
// use two clients, so the cluster cannot tell that one write causes the next.
type chains struct {
	done [chainCount]atomic.Int64
	stop func()
}

var chainStep = regexp.MustCompile(`chain (\d) step (\d+);`)

func startChains(t *testing.T, c cutCluster) *chains {
	tables, locks := client.NewKV(c.Client(1), c.Meta(1)), client.NewLock(c.Client(1))
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	table, err := tables.CreateTable(ctx, "chains", 0o755)
	check(t, err)
	var wg sync.WaitGroup
	all := &chains{stop: func() { cancel(); wg.Wait() }}
	t.Cleanup(all.stop)
	for i := range all.done {
		wg.Go(func() {
			for step := int64(1); ctx.Err() == nil; step++ {
				name, value := fmt.Sprint("chain", i), fmt.Appendf(nil, "chain %d step %d;", i, step)
				var err error
				if step%2 == 1 {
					_, err = tables.Put(ctx, table, name, client.KVPut{Data: value, Mode: 0o644})
				} else {
					_, err = locks.Put(ctx, name, client.LockPut{Value: value})
				}
				if err != nil {
					if ctx.Err() == nil {
						t.Errorf("%s %v", value, err)
					}
					return
				}
				all.done[i].Store(step)
			}
		})
	}
	return all
}

// lastSteps has the last even and the last odd step of each chain that some rows contain.
type lastSteps [chainCount][2]int64

func (l *lastSteps) add(row cut.Row) {
	for _, m := range chainStep.FindAllSubmatch(row.Value, -1) {
		step, _ := strconv.ParseInt(string(m[2]), 10, 64)
		at := &l[m[1][0]-'0'][step%2]
		*at = max(*at, step)
	}
}

// hasGap tells whether a chain has a step without the one before.
func (l *lastSteps) hasGap() bool {
	return slices.ContainsFunc(l[:], func(s [2]int64) bool { return max(s[0], s[1])-min(s[0], s[1]) > 1 })
}

// verify takes a cut, in which each chain must have all steps up to one, including those that were done before.
func (ch *chains) verify(t *testing.T, cc *grpc.ClientConn) {
	t.Helper()
	var done [chainCount]int64
	for i := range done {
		done[i] = ch.done[i].Load()
	}
	taken := takeCut(t, cc)
	defer taken.Close()
	var last lastSteps
	for _, g := range taken.Groups {
		if g.Kind == dc.KindKV || g.Kind == dc.KindLock {
			check(t, taken.Rows(t.Context(), g.ID, nil, func(r cut.Row) error { last.add(r); return nil }))
		}
	}
	if last.hasGap() {
		t.Fatalf("the cut has an effect without its cause: the chains end with the steps %v", last)
	}
	for i, steps := range last {
		if max(steps[0], steps[1]) < done[i] {
			t.Fatalf("chain %d had done step %d, and the cut has steps %v", i, done[i], steps)
		}
	}
}

// testLateMarker takes the place of a coordinator whose Resume reaches the leader of the lock group at once, and that
// of the table only when the chains have gone on. Without the common pause, that gives an effect without its cause.
// With it, the chains go on only because the pause ends by itself, and then there must be no marker.
func testLateMarker(t *testing.T, c cutCluster, ch *chains) {
	for _, together := range []bool{false, true} {
		var last lastSteps
		tableMarked := false
		for deadline := time.Now().Add(3 * patience); ; { // until no election or expired pause gets in the way
			c.lead(t, dc.KindLock, 2)
			c.lead(t, dc.KindKV, 3)
			last = lastSteps{}
			early, late := memberCall{t, c, 2}, memberCall{t, c, 3}
			early.pause()
			if together {
				late.pause()
			}
			early.mark(&last)
			lockMarked := last[0][0] > 0 && last[0][1] == 0
			ch.advance(t, 4)
			if !together {
				late.pause()
			}
			late.mark(&last)
			tableMarked = last[0][1] > 0
			if lockMarked && (together || tableMarked) {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("the groups were not marked in turn: the steps are %v", last)
			}
		}
		if gap := tableMarked && last.hasGap(); gap == together {
			t.Errorf("paused together: %v; an effect without its cause: %v; the steps are %v", together, gap, last)
		}
	}
}

// advance waits until the first chain has done so many more steps.
func (ch *chains) advance(t *testing.T, steps int64) {
	t.Helper()
	// Half a lease, so that it is not the end of the lease that ends a pause.
	for step, deadline := ch.done[0].Load(), time.Now().Add(30*time.Second); ch.done[0].Load() < step+steps; {
		if time.Sleep(10 * time.Millisecond); time.Now().After(deadline) {
			t.Fatal("the groups stay paused")
		}
	}
}

// A memberCall makes the calls of a coordinator to one node.
type memberCall struct {
	t       *testing.T
	cluster cutCluster
	node    dc.NodeID
}

func (n memberCall) do(call func(context.Context, cutpb.MemberClient, *cutpb.CutRequest) error) {
	n.t.Helper()
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		return call(ctx, cutpb.NewMemberClient(cc), &cutpb.CutRequest{Header: h, Cut: 1, Attempt: 1})
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), patience)
	defer cancel()
	check(n.t, n.cluster.Client(1).OnNode(ctx, n.node, ask))
}

func (n memberCall) pause() {
	n.do(func(ctx context.Context, m cutpb.MemberClient, req *cutpb.CutRequest) error {
		_, opened := m.Open(ctx, req)
		_, paused := m.Pause(ctx, req)
		return errors.Join(opened, paused)
	})
}

// mark resumes the node's groups, reads those that have a marker, and ends the lease.
func (n memberCall) mark(last *lastSteps) {
	n.do(func(ctx context.Context, m cutpb.MemberClient, req *cutpb.CutRequest) error {
		reply, err := m.Resume(ctx, &cutpb.ResumeRequest{Header: req.Header, Cut: req.Cut, Attempt: req.Attempt})
		for _, g := range reply.GetMarked() {
			page := &cutpb.PageRequest{Header: req.Header, Cut: req.Cut, Group: g.Id, Index: g.Index}
			err = errors.Join(err, memberRows(ctx, m, page, last.add))
		}
		_, closed := m.Close(ctx, req)
		return errors.Join(err, closed)
	})
}

func memberRows(ctx context.Context, m cutpb.MemberClient, req *cutpb.PageRequest, fn func(cut.Row)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for page := new(cutpb.RowsReply); !page.Done; {
		stream, err := m.Rows(ctx, req)
		if err == nil {
			page, err = stream.Recv()
		}
		if err != nil {
			return err
		}
		for rest := page.Rows; len(rest) > 0; {
			var row cut.Row
			if row, rest, err = cut.TakeRow(rest); err != nil {
				return err
			}
			fn(row)
			req.After = row.Key
		}
	}
	return nil
}
