package sim

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/consensus/logstore"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

// A largeWorld is a group of three whose state is slow to send, to install and to compare. Each second it gets an entry
// of about 200 bytes, and Raft by itself would keep four entries.
type largeWorld struct {
	t          *testing.T
	net        *network
	replicas   map[dc.NodeID]*largeState
	leader     *largeState
	away       dc.NodeID
	sizeBytes  atomic.Int64
	seconds    atomic.Int64 // that sending takes, and a digest; installing takes a quarter
	nearlyFull atomic.Bool
}

const largeStall = time.Minute

type largeState struct {
	*state
	w     *largeWorld
	group *consensus.Group
	log   logstore.Store

	pulls, steps atomic.Uint64
	gone         atomic.Bool // the next digest fails with dc.Again
	hungSince    atomic.Pointer[time.Time]
}

func (s *largeState) SizeBytes() int64    { return s.w.sizeBytes.Load() }
func (s *largeState) DigestSteps() uint64 { return s.steps.Load() }

func (s *largeState) Restoring() (dc.Index, time.Duration) {
	if since := s.hungSince.Load(); since != nil {
		return 0, time.Since(*since)
	}
	return 0, 0
}

func (s *largeState) hang() { now := time.Now(); s.hungSince.Store(&now) }

// work takes so many seconds, not counting those in which the replica hangs.
func (s *largeState) work(ctx context.Context, seconds int64) error {
	for seconds > 0 && retry.Sleep(ctx, time.Second) {
		if s.hungSince.Load() == nil {
			s.steps.Add(1)
			seconds--
		}
	}
	return ctx.Err()
}

func (s *largeState) Digest(ctx context.Context, at dc.Index) (consensus.Digest, error) {
	if s.gone.Swap(false) {
		return consensus.Digest{}, dc.Errorf(dc.Again, "digest", "", "gone")
	}
	return consensus.Digest{Index: at, Sum: []byte("same")}, s.work(ctx, s.w.seconds.Load())
}

func (s *largeState) Hold(at, atLeast dc.Index) (consensus.HeldState, error) {
	h, err := s.state.Hold(at, atLeast)
	return slowHeld{h, s.w.seconds.Load()}, err
}

// slowHeld sends one byte a second before the state.
type slowHeld struct {
	consensus.HeldState
	seconds int64
}

func (h slowHeld) WriteSnapshot(ctx context.Context, p consensus.Pull, w io.Writer) error {
	for range h.seconds {
		if !retry.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
		if _, err := w.Write([]byte{0}); err != nil {
			return err
		}
	}
	return h.HeldState.WriteSnapshot(ctx, p, w)
}

func (s *largeState) Restore(ctx context.Context, atLeast dc.Index, fetch consensus.Fetch) error {
	err := s.state.Restore(ctx, atLeast, func(ctx context.Context, p consensus.Pull) (io.ReadCloser, error) {
		r, err := fetch(ctx, p)
		if err == nil {
			s.pulls.Add(1)
			_, _ = io.CopyN(io.Discard, r, s.w.seconds.Load()) // the next read fails too
		}
		return r, err
	})
	if err != nil {
		return err
	}
	return s.work(ctx, s.w.seconds.Load()/4)
}

func inLargeWorld(t *testing.T, test func(t *testing.T, w *largeWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &largeWorld{t: t, net: newNetwork(rand.New(rand.NewPCG(1, 2))), replicas: map[dc.NodeID]*largeState{}}
		defer time.Sleep(time.Minute) // for messages that are under way
		nodes := []dc.NodeID{1, 2, 3}
		for _, n := range nodes {
			defer w.start(n, nodes)()
		}
		w.write(20)
		leader, _ := w.leader.group.Leader()
		w.away = leader%3 + 1
		test(t, w)
	})
}

func (w *largeWorld) start(n dc.NodeID, founders []dc.NodeID) (stop func()) {
	disk, fatal := newDisk(w.t.TempDir()), func(err error) { w.t.Error(err) }
	log, err := logstore.OpenShared(logstore.SharedConfig{FS: disk.log, SegmentBytes: segmentBytes, Fatal: fatal})
	if err != nil {
		w.t.Fatal(err)
	}
	s := &largeState{state: openState(disk), w: w, log: log.Open(group)}
	host := consensus.NewHost(consensus.HostConfig{
		Node: n, Fatal: fatal, NearlyFull: w.nearlyFull.Load,
		Timing: consensus.Timing{
			SnapshotEvery: 10 * time.Second, SnapshotEntries: 4, TrailingEntries: 4, TrailingBytes: dc.KiB,
			HoldLife: largeStall, HoldLinger: 10 * time.Second, CompareStall: largeStall,
		},
		OpenLog: func(logstore.Config) (logstore.Store, error) { return s.log, nil },
		Dial: func(to dc.NodeID) (grpc.ClientConnInterface, error) {
			return conn{w.net, new(atomic.Bool), link{n, to}}, nil
		},
	})
	local := rpc.NewLocal()
	host.Register(local)
	w.net.set(func() { w.net.nodes[n] = local })
	s.group, err = host.Open(consensus.GroupConfig{ID: group, Dir: disk.dir, Machine: s, Bootstrap: founders})
	if err != nil {
		w.t.Fatal(err)
	}
	w.replicas[n] = s
	return func() {
		now, cancel := context.WithCancel(context.Background())
		cancel()
		_, _ = host.Close(now), log.Close()
	}
}

func (w *largeWorld) write(seconds int) {
	body := command.Encode(dc.RequestID{}, []byte("append "+strings.Repeat("x", 130)))
	for range seconds {
		for _, s := range w.replicas {
			if !s.group.IsLeader() {
				continue
			}
			w.leader = s
			if _, err := s.group.Propose(w.t.Context(), body); err != nil {
				w.t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
	}
}

// writeWithoutFollower leaves the follower cut off.
func (w *largeWorld) writeWithoutFollower(seconds int) {
	w.net.set(func() {
		for n := range w.replicas {
			w.net.cut[link{n, w.away}], w.net.cut[link{w.away, n}] = true, true
		}
	})
	w.write(seconds)
}

func (w *largeWorld) changeLeader() {
	leader, _ := w.leader.group.Leader()
	if err := w.leader.group.TransferTo(w.t.Context(), 1+2+3-leader-w.away); err != nil {
		w.t.Fatal(err)
	}
	time.Sleep(time.Second)
}

// beginTransfer makes the follower need the whole state.
func (w *largeWorld) beginTransfer(sizeBytes, seconds int64) {
	w.writeWithoutFollower(60)
	w.sizeBytes.Store(sizeBytes)
	w.seconds.Store(seconds)
	w.net.heal()
	time.Sleep(30 * time.Second)
}

func (w *largeWorld) expectLevel(pulls uint64) {
	w.t.Helper()
	time.Sleep(10 * time.Second)
	s := w.replicas[w.away]
	if got, want := len(s.list()), len(w.leader.list()); got != want || s.pulls.Load() != pulls {
		w.t.Errorf("the follower has %d lines after %d transfers, want %d after %d", got, s.pulls.Load(), want, pulls)
	}
}

func (w *largeWorld) expectLogWithin(entries uint64) {
	w.t.Helper()
	for n, s := range w.replicas {
		first, _ := s.log.FirstIndex()
		if last, _ := s.log.LastIndex(); last-first > entries {
			w.t.Errorf("the log of %s has entries %d to %d, want at most %d", n, first, last, entries)
		}
	}
}

// The first case also outlasts the half hour for which a leader waits for the answer to its offer.
func TestALongTransferUnderWritesHappensOnce(t *testing.T) {
	for name, seconds := range map[string]int{"one leader": 1600, "two leaders": 400} {
		t.Run(name, func(t *testing.T) {
			inLargeWorld(t, func(_ *testing.T, w *largeWorld) {
				w.beginTransfer(dc.MiB, int64(seconds))
				w.write(seconds / 2)
				if name == "two leaders" {
					w.changeLeader()
				}
				w.write(seconds*3/4 + 30)
				w.expectLevel(1)
				w.write(120)
				w.expectLogWithin(30)
			})
		})
	}
}

func TestTheLogOfATransferIsBounded(t *testing.T) {
	for name, disturb := range map[string]func(w *largeWorld){
		"by the size of the state": func(w *largeWorld) { w.beginTransfer(20*dc.KiB, 1000) },
		"by a filling disk":        func(w *largeWorld) { w.beginTransfer(dc.MiB, 1000); w.nearlyFull.Store(true) },
		"by a receiver that hangs": func(w *largeWorld) { w.beginTransfer(dc.MiB, 40); w.replicas[w.away].hang() },
	} {
		t.Run(name, func(t *testing.T) {
			inLargeWorld(t, func(_ *testing.T, w *largeWorld) {
				disturb(w)
				w.write(300)
				w.expectLogWithin(150)
			})
		})
	}
}

func TestTheLogForAnAbsentFollowerFollowsTheState(t *testing.T) {
	for name, tt := range map[string]struct {
		sizeBytes  int64
		nearlyFull bool
		pulls      uint64
	}{
		"large state":  {dc.MiB, false, 0},
		"small state":  {64 * dc.KiB, false, 1},
		"filling disk": {dc.MiB, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inLargeWorld(t, func(_ *testing.T, w *largeWorld) {
				w.sizeBytes.Store(tt.sizeBytes)
				w.nearlyFull.Store(tt.nearlyFull)
				w.writeWithoutFollower(200)
				w.changeLeader()
				w.net.heal()
				w.write(90)
				w.expectLevel(tt.pulls)
				w.expectLogWithin(30)
			})
		})
	}
}

func TestAComparisonWaitsOnlyForReplicasThatAdvance(t *testing.T) {
	inLargeWorld(t, func(t *testing.T, w *largeWorld) {
		w.seconds.Store(int64(5 * largeStall / time.Second))
		w.replicas[w.away].hang()
		c, err := w.leader.group.Compare(t.Context())
		if err != nil || !slices.Equal(c.Unfinished(), []dc.NodeID{w.away}) || c.Took < 5*largeStall {
			t.Fatalf("got %+v, %v; want all to finish but %s", c, err, w.away)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := w.leader.group.Compare(ctx); err == nil || w.leader.group.Compared() != c {
			t.Errorf("a cancelled comparison counts: %v", err)
		}
	})
}

func TestAKeptLogIsReleasedWithoutWrites(t *testing.T) {
	for name, release := range map[string]func(w *largeWorld){
		"the follower returns": func(w *largeWorld) { w.net.heal() },
		"the disk fills":       func(w *largeWorld) { w.nearlyFull.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			inLargeWorld(t, func(_ *testing.T, w *largeWorld) {
				w.sizeBytes.Store(dc.MiB)
				w.writeWithoutFollower(100)
				time.Sleep(time.Minute)
				release(w)
				time.Sleep(2 * time.Minute)
				w.expectLogWithin(30)
			})
		})
	}
}

func TestAFutileComparisonEndsEarly(t *testing.T) {
	inLargeWorld(t, func(t *testing.T, w *largeWorld) {
		w.seconds.Store(60)
		w.replicas[w.away].gone.Store(true)
		began := time.Now()
		c, err := w.leader.group.Compare(t.Context())
		if took := time.Since(began); err != nil || len(c.Unfinished()) > 0 || took > 90*time.Second {
			t.Errorf("with a state that is gone: %+v, %v after %v", c, err, took)
		}
		time.AfterFunc(10*time.Second, w.changeLeader)
		if _, err := w.leader.group.Compare(t.Context()); dc.KindOf(err) != dc.NotLeader {
			t.Errorf("after the end of the term: %v", err)
		}
	})
}
