package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// outputs stands for the shims of a node. Each attempt is task 0 of a job with the attempt's name.
type outputs struct {
	mu      sync.Mutex
	streams map[[2]string]string
	start   int64 // what lies before it in a stream has been overwritten
	ended   map[string]bool
}

func (o *outputs) Attempts() ([]string, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.ended)), nil
}

func (o *outputs) Recorded(name string) (*driver.Task, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return &driver.Task{Job: name, Owner: &work.Owner{Uid: 7}}, o.ended[name]
}

func (o *outputs) ReadOutput(name, stream string, off int64, limit int) (data []byte, start, end int64, err error) {
	const fileBytes = 100_000
	o.mu.Lock()
	defer o.mu.Unlock()
	text := o.streams[[2]string{name, stream}]
	if end = int64(len(text)); off >= o.start && off < end {
		data = []byte(text[off:min(end, off+int64(limit), (off/fileBytes+1)*fileBytes)])
	}
	return data, min(o.start, end), end, nil
}

// A rig is the service of a node that has no peers. It runs in a synctest bubble.
type rig struct {
	*Service
	t         *testing.T
	dir       string
	full      atomic.Bool
	away      atomic.Bool  // it does not answer
	delay     atomic.Int64 // of each answer
	ahead     atomic.Int64 // its clock is, and no time is agreed meanwhile
	data      *memory      // /dc/data; without it, that has no quorum
	others    atomic.Int64 // how many further members the cluster has
	daemon    *Daemon
	outputs   *outputs
	collector *Collector
	stop      func()
}

func run(t *testing.T, before func(*rig), test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, dir: t.TempDir(), daemon: NewDaemon(), stop: func() {}}
		r.outputs = &outputs{streams: map[[2]string]string{}, ended: map[string]bool{}}
		if before != nil {
			before(r)
		}
		r.start()
		defer func() { r.stop() }()
		test(r)
	})
}

func (r *rig) start() {
	env := &tree.Env{Node: 1, Name: "n1", Dir: r.dir, Authorize: dc.Authorize, Disk: func() tree.Disk {
		if r.full.Load() {
			return tree.Disk{Free: 1, Reserve: 2}
		}
		return tree.Disk{Free: math.MaxInt64}
	}}
	env.Now = func() time.Time { return time.Now().Add(time.Duration(r.ahead.Load())) }
	env.ClockAgreed = func() bool { return r.ahead.Load() == 0 }
	peers := loopback{r: r}
	env.Directory, env.Replicas, env.Fanout = peers, peers, &tree.Fanout{Self: 1, OnNode: peers.onNode}
	r.Service, _ = New(env, Config{Daemon: r.daemon, Data: r.data})
	r.collector = r.NewCollector(r.outputs)
	ctx, cancel := context.WithCancel(r.t.Context())
	go r.collector.Run(ctx)
	if r.data != nil {
		for _, loop := range r.Loops() {
			go loop(ctx)
		}
	}
	r.stop = func() {
		cancel()
		synctest.Wait()
		_ = r.Release()
		r.collector, r.stop = nil, func() {}
	}
}

// print lets a task write, and end.
func (r *rig) print(name, stream, text string, ends bool) {
	r.outputs.mu.Lock()
	r.outputs.streams[[2]string{name, stream}] += text
	r.outputs.ended[name] = ends
	r.outputs.mu.Unlock()
	if r.collector != nil {
		r.collector.tell(name, news{ended: ends})
		time.Sleep(2 * roundPause)
	}
}

func (r *rig) limit(rate int64) {
	values := map[string]*dcpb.LogSettings_Value{string(Rate): {Value: rate, ChangedNs: 1}}
	if err := r.adopt(&dcpb.LogSettings{Values: values}); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) as(uid uint32) context.Context {
	return dc.WithPrincipal(r.t.Context(), dc.Principal{UID: uid, Node: 1})
}

// lines waits for the reports of losses, and returns "SOURCE LEVEL MESSAGE" of a job, or of all.
func (r *rig) lines(job string) (lines []string) {
	time.Sleep(2 * reportPause)
	scan := store.Scan{Selection: store.Selection{UpTo: math.MaxInt64, Job: job}, MaxBytes: math.MaxInt}
	page, err := r.store.Snapshot().Read(r.t.Context(), scan)
	if err != nil {
		r.t.Fatal(err)
	}
	for d := store.NewDecoder(page.Lines); d.Next(); {
		lines = append(lines, fmt.Sprintf("%s %s %s", d.Source, d.Level, d.Text))
	}
	return lines
}

func (r *rig) want(job string, want ...string) {
	r.t.Helper()
	if got := r.lines(job); !slices.Equal(got, want) {
		r.t.Fatalf("got %d lines, want %d:\n%.200q\n%.200q", len(got), len(want), got[:min(9, len(got))],
			want[:min(9, len(want))])
	}
}

// counts returns how many lines a job has, and how many the log says were dropped.
func (r *rig) counts(job string) (kept, dropped int) {
	for _, line := range r.lines(job) {
		var n int
		if _, err := fmt.Sscanf(line, "job:"+job+" warn %d lines dropped:", &n); err == nil {
			dropped += n
		} else {
			kept++
		}
	}
	return kept, dropped
}

func TestTaskLinesAreNeitherLostNorDoubledByRestarts(t *testing.T) {
	run(t, func(r *rig) { r.print("old", "stdout", "from before there was a log\n", true) }, func(r *rig) {
		r.print("a", "stdout", "one\r\ntw", false)
		r.print("b", "stderr", "short", true)
		r.stop()
		r.print("a", "stdout", "o\nthr", false)
		r.print("c", "syslog", "<11>Oct  1 22:14:15 app: unseen\n", true)
		r.start()
		r.print("b", "stderr", "", true)
		r.stop()
		r.start()
		r.print("a", "stdout", "ee", true)
		r.want("a", "job:a/0 info one", "job:a/0 info two", "job:a/0 info three")
		r.want("b", "job:b/0 warn short")
		r.want("c", "job:c/0 error app: unseen")
		r.want("old")
	})
}

func TestLongOutputWithoutNewlinesIsCollectedWhole(t *testing.T) {
	run(t, nil, func(r *rig) {
		line := strings.Repeat("x", logs.MaxLineBytes)
		r.print("a", "stdout", strings.Repeat(line, 2*chunksPerTurn)+"end", true)
		r.want("a", append(slices.Repeat([]string{"job:a/0 info " + line}, 2*chunksPerTurn), "job:a/0 info end")...)
	})
}

func TestFloodIsDroppedAndCountedForThatJobOnly(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.limit(1 << 10)
		r.print("loud", "stdout", strings.Repeat("123456789\n", 200_000), false)
		r.print("quiet", "stdout", "heard\n", false)
		r.want("quiet", "job:quiet/0 info heard")
		r.stop()
		r.start()
		if kept, dropped := r.counts("loud"); kept+dropped != 200_000 || kept == 0 || kept > 30_000 {
			r.t.Fatalf("%d lines are kept and %d dropped", kept, dropped)
		}
	})
}

func TestOverwrittenOutputIsReported(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.outputs.start = 500_003
		r.print("a", "stdout", strings.Repeat("123456789\n", 100_000), true)
		kept, dropped := r.counts("a")
		if max(kept+dropped-100_000, 100_000-kept-dropped) > 100 || r.lines("a")[0] != "job:a/0 info 123456789" {
			r.t.Fatalf("%d lines are kept and %d dropped", kept, dropped)
		}
	})
}

func TestDiskReserveRefusesWritersAndDropsTheRest(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.full.Store(true)
		w, _ := r.NewWriter(r.as(54321))
		if err := w.Write(r.as(54321), []byte("refused\n")); !errors.Is(err, dc.NoSpace) {
			r.t.Fatalf("got %v", err)
		}
		r.print("a", "stdout", "1\n2\n", false)
		if r.want(""); !strings.Contains(r.status().Problem, "reserve") {
			r.t.Fatalf("the problem is %q", r.status().Problem)
		}
		r.full.Store(false)
		r.want("", "job:a warn 2 lines dropped: "+whyUnstored)
	})
}

func TestWriterJoinsPiecesAndIsSlowedDownWithoutLoss(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.limit(1 << 10)
		ctx, long := r.as(54321), strings.Repeat("x", 30<<10)
		w, _ := r.NewWriter(ctx)
		other, _ := r.NewWriter(r.as(54322))
		err := errors.Join(w.Write(ctx, []byte("a")), w.Write(ctx, []byte("b\n"+long+"\nc")),
			other.Write(ctx, []byte("\n")))
		hurried, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if late := w.Write(hurried, []byte("refused\n")); err != nil || !errors.Is(late, dc.Again) {
			r.t.Fatalf("got %v, and then %v", err, late)
		}
		if err := errors.Join(w.Write(ctx, []byte("d")), w.Sync(ctx)); err != nil {
			r.t.Fatal(err)
		}
		r.want("", "user:54321 info ab", "user:54321 info "+long, "user:54322 info ", "user:54321 info cd")
	})
}

func TestDaemonLinesAreKeptFromBeforeTheStartAndAreBounded(t *testing.T) {
	logger := func(r *rig) *slog.Logger {
		return slog.New(r.daemon.Wrap(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.LevelDebug})))
	}
	run(t, func(r *rig) {
		logger(r).With("group", 3).Warn("no quorum", "err", "a\nb", "msg", "mine")
		logger(r).Debug("unseen")
		for range 3 {
			logger(r).Info(strings.Repeat("x", maxQueuedBytes))
		}
	}, func(r *rig) {
		got := r.lines("")
		if got[0] != `dcd warn no quorum group=3 err="a\nb" msg=mine` || !strings.Contains(got[5], "2 lines dropped") {
			r.t.Fatalf("got %.80q", got)
		}
	})
}

func TestOnlyLinesOfOthersAreSealedWithinMinutes(t *testing.T) {
	run(t, nil, func(r *rig) {
		ctx, cancel := context.WithCancel(r.t.Context())
		defer cancel()
		go r.maintain(ctx)
		slog.New(r.daemon.Wrap(slog.DiscardHandler)).Info("started")
		time.Sleep(quietSealAge / 2)
		idle := len(r.store.Sealed())
		r.print("a", "stdout", "work\n", true)
		time.Sleep(sealAge + maintainEvery)
		if busy := len(r.store.Sealed()); idle != 0 || busy != 1 {
			r.t.Fatalf("%d segments while idle, and then %d", idle, busy)
		}
	})
}

func TestNodeServesUsersOnlyTheirOwnLinesAndNoSettings(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.print("a", "stdout", "of uid 7\n", true)
		h := handler{s: r.Service}
		header := func(uid uint32) *dcpb.Header { return &dcpb.Header{Principal: &dcpb.Principal{Uid: uid, Node: 1}} }
		for uid, sees := range map[uint32]bool{0: true, 7: true, 8: false} {
			for _, what := range []dcpb.LogReadRequest_What{
				dcpb.LogReadRequest_LINES, dcpb.LogReadRequest_SIZE, dcpb.LogReadRequest_JOBS,
			} {
				req := requestOf(what, logs.Filter{})
				req.Header = header(uid)
				reply, err := h.Read(r.t.Context(), req)
				if err != nil || (len(reply.Lines)+len(reply.Jobs)+int(reply.LineBytes) > 0) != sees {
					r.t.Errorf("uid %d, %v: got %v, %v", uid, what, reply, err)
				}
			}
		}
		_, other := h.Read(r.t.Context(), &dcpb.LogReadRequest{Header: header(8), Uid: new(uint32(7))})
		_, nobody := h.Read(r.t.Context(), &dcpb.LogReadRequest{})
		_, settings := h.Exchange(r.t.Context(), &dcpb.LogExchangeRequest{Header: header(8)})
		for _, err := range []error{other, nobody, settings} {
			if !errors.Is(err, dc.Denied) {
				r.t.Errorf("got %v, want a refusal", err)
			}
		}
	})
}

func FuzzLinesDoNotDependOnHowTheyAreWritten(f *testing.F) {
	f.Add("a\r\n\nb\rc\r", 2)
	f.Fuzz(func(t *testing.T, text string, cut int) {
		var whole, pieces []string
		eachLine([]byte(text), true, func(line []byte) { whole = append(whole, string(line)) })
		add := func(line []byte) { pieces = append(pieces, string(line)) }
		used := eachLine([]byte(text[:max(0, min(cut, len(text)))]), false, add)
		if eachLine([]byte(text[used:]), true, add); !slices.Equal(pieces, whole) {
			t.Fatalf("got %q, want %q", pieces, whole)
		}
	})
}
