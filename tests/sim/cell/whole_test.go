package cell_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/node"
	"missingos/tests/cluster"
	"missingos/tests/sim/cell"
)

func TestHollowNodesTakeAWorkloadThroughThreeVoters(t *testing.T) { whole(t, 320, t.Output()) }

// The whole path: three nodes in this process, with their logs on disk and TLS between them.
func BenchmarkWhole(b *testing.B) {
	for b.Loop() {
		whole(b, 20_000, os.Stdout)
	}
}

// hollows are nodes that keep their leases, take their orders and report them done, as agents do, and start nothing.
type hollows struct {
	jobs          *client.Jobs
	running, lost atomic.Int64
	nodes         sync.WaitGroup
	started       func(context.Context, *work.Outcome) // optional; called when a task's start is reported
}

// startVoters returns three real nodes, the mount of one, and an empty set of hollow ones.
func startVoters(t testing.TB) (c *cluster.Cluster, mount string, h *hollows) {
	c = cluster.Start(t, 3, cluster.Configure(func(cfg *node.Config) {
		mount = filepath.Join(cfg.Dir, "dc")
		cfg.NoMount, cfg.Mount = false, mount
	}))
	jobs := client.NewJobs(client.New(client.Config{Node: 1, Nodes: voters{c}, Directory: voters{c}}))
	return c, mount, &hollows{jobs: jobs}
}

func whole(t testing.TB, nodes int, out io.Writer) {
	_, mount, h := startVoters(t)
	load := cell.NewWorkload(nodes, 1)
	defer h.nodes.Wait()
	ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
	defer stop()
	if err := inParallel(load.Nodes, func(n *work.Node) error { return h.add(ctx, n) }); err != nil {
		t.Fatal(err)
	}
	curve, err := h.fill(ctx, load)
	var loads, page []*work.Load
	for ; err == nil && len(loads) < nodes; loads = append(loads, page...) {
		page, err = h.jobs.Loads(ctx, len(loads))
	}
	last := curve[len(curve)-1]
	fmt.Fprintf(out, "%d of %d tasks run on %d hollow nodes %v after the first submission; packing %.1f%%; %d leases lost\n",
		last.Tasks, load.Tasks, nodes, last.After.Round(time.Millisecond), 100*cell.Packing(loads), h.lost.Load())
	cell.Plot(out, "tasks whose start is committed", curve)
	if _, figure := t.(*testing.B); err != nil || last.Tasks < load.Tasks*9/10 || figure && (last.Tasks != load.Tasks || h.lost.Load() > 0) {
		t.Fatal("the cell is not full:", err)
	}
	if err := h.list(ctx, mount, 5*nodes, out); err != nil {
		t.Fatal(err)
	}
}

// voters lets hollow nodes, which have no certificates, call the three as each calls itself.
type voters struct{ *cluster.Cluster }

func (v voters) Group(name string) (dc.GroupID, error) { return v.Client(1).Group(name) }
func (v voters) Replicas(dc.GroupID) []dc.NodeID       { return []dc.NodeID{1, 2, 3} }

func (v voters) Conn(n dc.NodeID) (conn grpc.ClientConnInterface, err error) {
	err = v.Client(int(n)).OnNode(context.Background(), n, func(_ context.Context, cc grpc.ClientConnInterface, _ *dcpb.Header) error {
		conn = encoding{cc}
		return nil
	})
	return conn, err
}

// encoding pays for the messages as a connection would, though not for sockets and TLS.
type encoding struct{ grpc.ClientConnInterface }

func (e encoding) Invoke(ctx context.Context, method string, request, reply any, opts ...grpc.CallOption) error {
	again := func(m any) error {
		b, err := proto.Marshal(m.(proto.Message))
		return cmp.Or(err, proto.Unmarshal(b, m.(proto.Message)))
	}
	return cmp.Or(again(request), e.ClientConnInterface.Invoke(ctx, method, request, reply, opts...), again(reply))
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

func inParallel[T any](items []T, do func(T) error) error {
	var g errgroup.Group
	g.SetLimit(256)
	for _, item := range items {
		g.Go(func() error { return do(item) })
	}
	return g.Wait()
}

func (h *hollows) add(ctx context.Context, n *work.Node) error {
	ctx = dc.WithPrincipal(ctx, dc.System(dc.NodeID(n.Id)))
	epoch, err := h.jobs.Register(ctx, n)
	if err == nil {
		h.nodes.Go(func() { h.live(ctx, n.Id, epoch) })
	}
	return err
}

func (h *hollows) live(ctx context.Context, node, epoch uint64) {
	told := map[uint64]work.Outcome_What{} // by fencing token
	for seen := uint64(0); ctx.Err() == nil; {
		wait := int64(2000)
		orders, err := h.jobs.Sync(ctx, func() (beat *work.Heartbeat) {
			beat, wait = &work.Heartbeat{Epoch: epoch, Seen: seen, WaitMs: wait}, 0
			return beat
		})
		if errors.Is(err, dc.Stale) {
			h.lost.Add(1)
			return
		}
		seen = orders.GetRevision()
		if outcomes, more := answer(node, orders, told); len(outcomes) > 0 {
			h.nodes.Go(func() {
				for h.jobs.Report(ctx, outcomes) != nil && sleep(ctx, time.Second) == nil {
				}
				h.running.Add(more)
				for _, o := range outcomes {
					if h.started != nil && o.What == work.Outcome_RUNNING {
						h.started(ctx, o)
					}
				}
			})
		}
	}
}

// answer gives what is new to say, and how many more tasks run by that.
func answer(node uint64, orders *work.Orders, told map[uint64]work.Outcome_What) (outcomes []*work.Outcome, more int64) {
	for _, as := range orders.GetAssignments() {
		for _, al := range as.Allocations {
			what := work.Outcome_RUNNING
			if al.Stop {
				what = work.Outcome_STOPPED
			}
			switch before, known := told[al.Fence]; {
			case known && before == what:
				continue
			case known:
				more--
			case !al.Stop:
				more++
			}
			ready := as.Job%10 < 3 // as many as are services
			told[al.Fence], outcomes = what, append(outcomes, &work.Outcome{Job: as.Job, Task: al.Task, Fence: al.Fence, Node: node, What: what, Ready: ready})
		}
	}
	return outcomes, more
}

// fill submits jobs and watches until all tasks run, or no more do.
func (h *hollows) fill(ctx context.Context, load *cell.Workload) ([]cell.Point, error) {
	const quiet = 15 * time.Second
	began, before := time.Now(), h.running.Load()
	err := inParallel(load.Jobs, func(j cell.Job) error {
		_, err := h.jobs.Submit(dc.WithPrincipal(ctx, dc.Principal{UID: j.UID}), "", []byte(j.Spec))
		return err
	})
	last := cell.Point{After: time.Since(began)}
	curve := []cell.Point{last}
	for ; err == nil && last.Tasks < load.Tasks && time.Since(began) < last.After+quiet; err = sleep(ctx, 100*time.Millisecond) {
		if tasks := int(h.running.Load() - before); tasks != last.Tasks {
			last = cell.Point{After: time.Since(began), Tasks: tasks}
			curve = append(curve, last)
		}
	}
	return curve, err
}

// list reads through a mount how the tasks of the largest job are, and why one waits.
func (h *hollows) list(ctx context.Context, mount string, tasks int, out io.Writer) error {
	_, err := h.fill(ctx, &cell.Workload{Tasks: tasks, Jobs: []cell.Job{
		{Spec: fmt.Sprintf("#!/bin/true\n#dc name=wide count=%d cpu=0.001 memory=1M spread=node", tasks)}, {Spec: "#!/bin/true\n#dc name=huge cpu=1000"},
	}})
	for file, times := range map[string]int{"wide/ps": 1, "huge/why": 100} {
		began := time.Now()
		text, failed := exec.CommandContext(ctx, "cat", slices.Repeat([]string{filepath.Join(mount, "jobs", file)}, times)...).Output()
		fmt.Fprintf(out, "reading %s through a mount: %d lines in %v\n", file, bytes.Count(text, []byte{'\n'})/times, (time.Since(began) / time.Duration(times)).Round(100*time.Microsecond))
		err = errors.Join(err, failed)
	}
	return err
}
