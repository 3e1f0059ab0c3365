package trace

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

func TestAKeptOperationHasItsSpansAfterAllRingsHaveTurned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		slow := c.put(span.Op{UID: ann, Slow: true}, 10)
		time.Sleep(time.Minute)
		for i := range dc.Index(span.MaxRecentSpans + 5000) {
			c.put(span.Op{UID: eve, Failed: i < 2*MaxKeptOps}, 100+2*i)
		}
		c.down[2].Store(true)
		got, err := c.services[3].Trace(as(t, ann), slow.String())
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(outline(got), putOutline) + cmp.Diff(got.Silent, []string{"n2"}); diff != "" {
			t.Error(diff)
		}
		ops, _, _ := c.services[3].Slow(as(t, 0), Filter{})
		if len(ops) != MaxKeptOps+1 || ops[0].ID != slow.String() {
			t.Errorf("got %d kept operations, want the slow one and %d failed ones", len(ops), MaxKeptOps)
		}
	})
}

func TestASilentNodeIsWaitedForOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		task := &span.Task{Trace: span.NewTaskID(ann), ID: 1, Job: "web", Number: 3, UID: ann}
		c.spans(1).StartTask(task)
		c.put(span.Op{UID: ann, Task: task}, 10)
		c.down[3].Store(true)
		began := time.Now()
		got, err := c.services[2].TaskTrace(as(t, ann), "web", 3)
		if err != nil || len(got.Spans) != len(putOutline) || time.Since(began) > 2*time.Second {
			t.Errorf("after %v: %v, %v", time.Since(began), got, err)
		}
	})
}

func TestUsersSeeOnlyTheirOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		task := &span.Task{Trace: span.NewTaskID(ann), ID: 1, Job: "secret", UID: ann}
		c.spans(1).StartTask(task)
		anns := c.put(span.Op{UID: ann, Slow: true, Task: task, Path: span.Path{Name: "secret"}}, 10)
		eves := c.put(span.Op{UID: eve, Slow: true}, 11) // which shares log syncs with Ann's
		s, ctx := c.services[2], as(t, eve)
		for _, id := range []span.ID{anns, task.Trace} {
			if _, err := s.Trace(ctx, id.String()); !errors.Is(err, dc.NotFound) {
				t.Errorf("Ann's trace: %v", err)
			}
		}
		if _, err := s.TaskTrace(ctx, "secret", 0); !errors.Is(err, dc.NotFound) {
			t.Errorf("Ann's task: %v", err)
		}
		if ops, _, _ := s.Slow(ctx, Filter{UIDs: []uint32{ann, eve}}); len(ops) != 1 || ops[0].UID != eve {
			t.Errorf("slow: %v", ops)
		}
		own, err := s.Trace(ctx, eves.String())
		if err != nil || regexp.MustCompile("secret|"+anns.String()).Match(own.AppendJSON(nil)) {
			t.Errorf("her own trace: %v, %v", own, err)
		}
		h := &dcpb.Header{Principal: rpc.PrincipalHeader(dc.Principal{UID: eve, Node: 2})}
		q := &dcpb.TraceSpansRequest{Header: h, Traces: [][]byte{anns.Bytes()}}
		_, err = dcpb.NewTraceClient(c.locals[1]).Spans(ctx, q)
		if !errors.Is(err, dc.Denied) {
			t.Errorf("Spans: %v", err)
		}
		if _, _, err := s.Slow(t.Context(), Filter{}); !errors.Is(err, dc.Denied) {
			t.Errorf("without a principal: %v", err)
		}
	})
}

func TestASlowReaderIsToldWhatItMissedAndItsWatchersEndWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		live, err := c.services[1].Live(as(t, ann), Filter{Ops: []string{"write"}})
		if err != nil {
			t.Fatal(err)
		}
		const made = 4 * MaxQueuedOps
		for i := range made {
			c.spans(2).RecordOp(&span.Op{ID: span.NewID(), UID: ann, Name: "write"})
			c.spans(2).RecordOp(&span.Op{ID: span.NewID(), UID: eve, Name: "write"})
			if i%1000 == 0 {
				time.Sleep(time.Second)
			}
		}
		seen, dropped := 0, 0
		for seen+dropped < made {
			lines, err := live.Next(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for line := range strings.Lines(string(lines)) {
				var n int
				if _, err := fmt.Sscanf(line, "# n2: %d operations dropped", &n); err == nil {
					dropped += n
				} else {
					seen++
				}
			}
		}
		if dropped == 0 || seen+dropped != made {
			t.Errorf("%d seen and %d dropped of %d", seen, dropped, made)
		}
		live.Close()
		synctest.Wait()
		for _, m := range c.Members() {
			if c.spans(m.ID).Watched() {
				t.Errorf("%s is still watched", m.Name)
			}
		}
	})
}

func TestLiveNamesASilentNodeOnceAndHearsItAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		c.down[3].Store(true)
		live, err := c.services[1].Live(as(t, 0), Filter{})
		if err != nil {
			t.Fatal(err)
		}
		defer live.Close()
		for _, want := range []string{"# no answer from n3", "# n3 answers again", " n3 root:-:0 write /dc ok "} {
			if got, _ := live.Next(t.Context()); !strings.Contains(string(got), want) {
				t.Errorf("got %q, want %q", got, want)
			}
			time.Sleep(time.Minute)
			c.down[3].Store(false)
			c.spans(3).RecordOp(&span.Op{ID: span.NewID(), Name: "write"})
		}
	})
}

func TestLiveHearsANodeAgainAfterAnotherIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		c.down[2].Store(true)
		live, err := c.services[1].Live(as(t, 0), Filter{Nodes: []string{"n2", "n3"}})
		if err != nil {
			t.Fatal(err)
		}
		defer live.Close()
		c.removed[3].Store(true)
		c.down[2].Store(false)
		time.Sleep(time.Minute)
		if !c.spans(2).Watched() {
			t.Error("n2 is not asked again")
		}
	})
}

func TestATaskTraceLeavesOutOtherTasksAndAttemptsWithItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, shared := start(t, Settings{}), span.NewID()
		for i, row := range []struct {
			node   dc.NodeID
			number uint32
			ops    int
		}{{2, 7, 1}, {1, 7, MaxTaskOps}, {1, 7, 1}, {1, 8, MaxTaskOps}} {
			time.Sleep(time.Second)
			task := &span.Task{Trace: shared, ID: uint64(i + 1), Job: "x", Number: row.number, UID: ann}
			c.spans(row.node).StartTask(task)
			for range row.ops {
				op := span.Op{ID: span.NewID(), UID: ann, Task: task, Took: time.Duration(row.ops)}
				c.spans(row.node).RecordOp(&op)
			}
		}
		got, err := c.services[3].TaskTrace(as(t, ann), "x", 7)
		if err != nil {
			t.Fatal(err)
		}
		if len(got.Spans) != 2 || got.Spans[1].Parent != spanID(3) || got.Omitted != 0 {
			t.Errorf("got %d spans and %d omitted, want the third task with one operation", len(got.Spans), got.Omitted)
		}
	})
}

func TestATaskKeepsItsSlowestOperationsWhateverOthersDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Settings{})
		runTask := func(job string, ops int) {
			task := &span.Task{Trace: span.NewID(), ID: span.NewSpanID(), Job: job, UID: ann}
			c.spans(1).StartTask(task)
			for i := range ops {
				op := span.Op{ID: span.NewID(), UID: ann, Task: task, Took: time.Duration(i * 7 % ops)}
				c.spans(1).RecordOp(&op)
			}
			c.spans(1).EndTask(task)
		}
		expect := func(kept int) {
			t.Helper()
			got, err := c.services[3].TaskTrace(as(t, ann), "first", 0)
			if err != nil || len(got.Spans) != 1+kept {
				t.Fatalf("got %d spans and %v, want the task and %d operations", len(got.Spans), err, kept)
			}
			for _, s := range got.Spans[1:] {
				if s.Took < time.Duration(1000-kept) {
					t.Errorf("an operation of %v is not among the %d slowest", s.Took, kept)
				}
			}
		}
		runTask("first", 1000)
		runTask("busy", 2*span.MaxRecentOps)
		expect(MaxTaskOps)
		for range span.MaxWholeTasks {
			runTask("short", 1)
		}
		expect(span.MinSlowestOps)
	})
}

func TestParseFilter(t *testing.T) {
	got, err := ParseFilter([]byte(`job=a,b user=root,7 node=n1 op=read slower=10ms errors format=json
		path=/mnt/x/kv/t/ path=/dc path=data/a path="/dcx/a b"`), "/mnt/x")
	want := Filter{
		Jobs: []string{"a", "b"}, UIDs: []uint32{0, 7}, Nodes: []string{"n1"}, Ops: []string{"read"}, Errors: true,
		Slower: 10 * time.Millisecond, JSON: true, Paths: []string{"/dc/kv/t/", "/dc", "/dc/data/a", "/dc/dcx/a b"},
	}
	if diff := cmp.Diff(got, want); err != nil || diff != "" {
		t.Error(err, diff)
	}
	for text, word := range map[string]int{
		"frob": 1, "errors op=wirte": 2, "job=": 1, "job=a job=b": 2, "errors errors slower=-1s": 3, "path=": 1,
		"user=no-such-user": 1, "format=xml": 1, "op": 1,
	} {
		_, err := ParseFilter([]byte(text), "")
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), "word "+strconv.Itoa(word)) {
			t.Errorf("%q: got %v, want an error at word %d", text, err, word)
		}
	}
}

func FuzzParseFilter(f *testing.F) {
	f.Add(`job=a,b user=0 op=read slower=1s errors path="/dc/a b"`)
	f.Fuzz(func(t *testing.T, text string) {
		filter, err := ParseFilter([]byte(text), "/mnt")
		if err != nil && !errors.Is(err, dc.Invalid) {
			t.Errorf("%q: %v", text, err)
		}
		for _, p := range filter.Paths {
			if !strings.HasPrefix(p, span.Root) {
				t.Errorf("%q gives the path %q", text, p)
			}
		}
	})
}

func FuzzTextCannotDriveATerminal(f *testing.F) {
	f.Add("a b\n\x1b[2J\x7f\u009b\xff\u202e\\é")
	f.Fuzz(func(t *testing.T, s string) {
		s += "x"
		op := Op{Node: s, User: s, Command: s, Job: s, Op: s, Path: s, Result: s, ID: "id"}
		trace := Trace{ID: "id", Spans: []Span{{Name: s, Node: s, Detail: s, Error: s}}, Silent: []string{s}}
		if fields := bytes.Fields(op.AppendLine(nil)); len(fields) != 8 {
			t.Errorf("a line has %d fields", len(fields))
		}
		text := trace.AppendJSON(trace.AppendText(op.AppendJSON(op.AppendLine(nil))))
		controls := bytes.Map(func(r rune) rune {
			if unicode.IsControl(r) {
				return r
			}
			return -1
		}, text)
		if !utf8.Valid(text) || string(controls) != "\n\n\n\n\n\n" {
			t.Errorf("got %q", text)
		}
	})
}
