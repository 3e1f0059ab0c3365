package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// loopback is the directory and the network of a rig.
type loopback struct {
	tree.Directory
	tree.Replicas
	grpc.ClientConnInterface
	r *rig
}

var self = tree.Member{ID: 1, Name: "n1"}

func (l loopback) Members() []tree.Member {
	return append([]tree.Member{self}, make([]tree.Member, l.r.others.Load())...)
}

func (loopback) Member(dc.NodeID) (tree.Member, bool) { return self, true }

func (loopback) Named(name string) (tree.Member, bool) { return self, name == self.Name }

// Status says that /dc/data has no quorum, so nobody looks for copies, unless the rig has it.
func (l loopback) Status() []tree.ReplicaStatus {
	if l.r.data != nil {
		return nil
	}
	return []tree.ReplicaStatus{{Kind: dc.KindData, NoQuorumSince: time.Now()}}
}

func (l loopback) onNode(ctx context.Context, _ dc.NodeID, call client.Call) error {
	if l.r.away.Load() || !retry.Sleep(ctx, time.Duration(l.r.delay.Load())) {
		return dc.Unavailable
	}
	return call(ctx, l, &dcpb.Header{Principal: &dcpb.Principal{Node: 1}})
}

func (l loopback) Invoke(ctx context.Context, _ string, req, reply any, _ ...grpc.CallOption) error {
	read, ok := req.(*dcpb.LogReadRequest)
	if !ok {
		return dc.Unsupported
	}
	got, err := handler{s: l.r.Service}.Read(ctx, read)
	if err == nil {
		proto.Merge(reply.(proto.Message), got)
	}
	return err
}

func (r *rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// log stores numbered lines of a kilobyte, and lets a second pass.
func (r *rig) log(job, text string, lines int) {
	b := store.Batch{Origin: store.Origin{Job: job, Source: "src"}}
	for i := range lines {
		b.Add(logs.Info, fmt.Appendf(nil, "%s %1000d", text, i))
	}
	r.check(r.write(&b))
	time.Sleep(time.Second)
}

// expire seals the lines so far, calls then a day later, and has retention delete the sealed lines.
func (r *rig) expire(then func()) {
	r.check(r.store.Seal())
	time.Sleep(24 * time.Hour)
	then()
	values := map[string]*dcpb.LogSettings_Value{"retention": {Value: int64(time.Hour), ChangedNs: 1}}
	r.check(r.adopt(&dcpb.LogSettings{Values: values}))
	r.store.Expire()
}

// open returns a reader that has read nothing yet, and the content of its file.
func (r *rig) open(job string) (*Reader, []byte) {
	v, err := r.NewView(r.as(0), "", job)
	r.check(err)
	size, _, err := v.Grow(r.as(0))
	r.check(err)
	first, _ := v.NewReader()
	second, _ := v.NewReader()
	content := make([]byte, size)
	_, err = first.ReadAt(r.as(0), content, 0)
	r.check(err)
	return second, content
}

func TestOpenFileKeepsTheLinesThatRetentionHasLeft(t *testing.T) {
	run(t, nil, func(r *rig) {
		var all, web *Reader
		var allText, webText []byte
		r.log("db", "old", 100)
		r.expire(func() {
			r.log("web", "new", 3)
			r.log("db", "new", 1200)
			all, allText = r.open("")
			web, webText = r.open("web")
		})
		same := func(reader *Reader, text []byte, off int) {
			got := make([]byte, 2000)
			if _, err := reader.ReadAt(r.as(0), got, int64(off)); err != nil || !bytes.HasPrefix(text[off:], got) {
				r.t.Errorf("at %d of %d: got %.60q, %v", off, len(text), got, err)
			}
		}
		same(all, allText, len(allText)-2000)
		same(all, allText, bytes.Index(allText, []byte("new")))
		same(web, webText, 0)
		if _, err := all.ReadAt(r.as(0), make([]byte, 10), 5000); !errors.Is(err, dc.Stale) {
			r.t.Errorf("a read of deleted lines: got %v", err)
		}
	})
}

func TestSlowReadReturnsWhatItHasAndGoesOn(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.log("web", "a", 600)
		r.log("web", "b", 600)
		r.log("web", "c", 600)
		reader, want := r.open("web")
		r.delay.Store(int64(4 * time.Second))
		var got []byte
		for buf := make([]byte, len(want)); len(got) < len(want); {
			ctx, cancel := context.WithTimeout(r.as(0), 5*time.Second)
			n, err := reader.ReadAt(ctx, buf, int64(len(got)))
			if cancel(); err != nil || n == 0 {
				r.t.Fatalf("at %d: got %d bytes, %v", len(got), n, err)
			}
			got = append(got, buf[:n]...)
		}
		if !bytes.Equal(got, want) {
			r.t.Fatal("the pieces differ from the file")
		}
	})
}

// output prints a search while during runs, and for a minute more.
func (r *rig) output(search *Search, during func()) string {
	ctx, cancel := context.WithCancel(r.as(0))
	var out strings.Builder
	var printing sync.WaitGroup
	printing.Go(func() { _ = search.Print(ctx, func(b []byte) error { out.Write(b); return nil }) })
	during()
	time.Sleep(time.Minute)
	cancel()
	printing.Wait()
	return strings.Join(strings.Fields(out.String()), " ")
}

func TestReadersAreToldOfLinesThatRetentionTookFirst(t *testing.T) {
	run(t, nil, func(r *rig) {
		r.log("web", "first", 1)
		tail, _ := r.Tail(r.as(0))
		r.log("web", "old", 1)
		query, _ := r.Begin(r.as(0), logs.Query{})
		r.expire(func() { r.log("web", "new", 1) })
		later, _ := r.Begin(r.as(0), logs.Query{Follow: true})
		for search, notes := range map[*Search]int{tail: 1, query: 1, later: 0} {
			if got := r.output(search, func() {}); strings.Count(got, "# n1 has lost lines") != notes {
				r.t.Errorf("got %q, want %d notes", got, notes)
			}
		}
	})
}

func TestFollowerGetsTheHistoryOfANodeThatReturns(t *testing.T) {
	for _, last := range []uint64{0, 5} {
		run(t, nil, func(r *rig) {
			r.log("web", "before", 1)
			r.away.Store(true)
			search, err := r.Begin(r.as(0), logs.Query{Follow: true, Last: last})
			r.check(err)
			got := r.output(search, func() { r.log("web", "after", 1); r.away.Store(false) })
			if strings.Contains(got, "before") != (last == 0) || strings.Count(got, "after") != 1 {
				r.t.Errorf("last=%d: got %q", last, got)
			}
		})
	}
}

func TestFirstStartWithAClockThatIsAheadLeavesNoKeyAhead(t *testing.T) {
	run(t, func(r *rig) {
		r.ahead.Store(int64(1000 * time.Hour))
		slog.New(r.daemon.Wrap(slog.DiscardHandler)).Info("started")
	}, func(r *rig) {
		time.Sleep(2 * time.Second)
		r.ahead.Store(0)
		r.want("", "dcd info started")
		if last := time.Unix(0, r.store.Snapshot().Last); last.After(time.Now()) {
			r.t.Fatalf("the last key is at %v", last)
		}
	})
}

func TestLinesWhoseKeysAreAheadAreSealedInTime(t *testing.T) {
	run(t, func(r *rig) { r.ahead.Store(int64(1000 * time.Hour)) }, func(r *rig) {
		r.log("web", "early", 1)
		r.ahead.Store(0)
		ctx, cancel := context.WithCancel(r.t.Context())
		defer cancel()
		go r.maintain(ctx)
		if time.Sleep(sealAge + 2*maintainEvery); len(r.store.Sealed()) != 1 {
			r.t.Fatal("nothing is sealed")
		}
	})
}
