package page

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/web"
)

const ada, bob = 1001, 1002

// storedJob is ada's job web, with events that are kept and paged as by the leader of jobs. It checks no rights.
type storedJob struct {
	fakeJobs
	specs   []string
	batches []*work.Events
	task    *work.Task
	delay   time.Duration // of each page of events
	sent    int           // events
}

// add stores one command's events, each as "WHAT TASK NODE DETAIL".
func (s *storedJob) add(atMs int64, lines ...string) {
	batch := &work.Events{Number: uint64(len(s.batches) + 1), AtMs: atMs}
	for _, line := range lines {
		words := append(strings.SplitN(line, " ", 4), "")
		task, _ := strconv.Atoi(words[1])
		node, _ := strconv.Atoi(words[2])
		batch.Events = append(batch.Events,
			&work.Event{What: words[0], Task: int32(task), Node: uint64(node), Detail: words[3]})
	}
	s.batches = append(s.batches, batch)
}

func (s *storedJob) Named(_ context.Context, name string) (*work.Job, error) {
	if name != "web" {
		return nil, dc.NotFound
	}
	return &work.Job{
		Name: name, Owner: &work.Owner{Uid: ada, Gid: ada}, Version: uint32(len(s.specs)),
		Events: uint64(len(s.batches)),
	}, nil
}

func (s *storedJob) Versions(_ context.Context, _ uint64, number uint32) (found []*work.Version, _ error) {
	for i, spec := range s.specs {
		if number == 0 || number == uint32(i+1) {
			found = append(found, &work.Version{Number: uint32(i + 1), Spec: []byte(spec)})
		}
	}
	return found, nil
}

var nodeNames = map[uint64]string{1: "n1", 2: "n2"}

func (s *storedJob) Tasks(context.Context, uint64, uint32, int) ([]*work.Task, map[uint64]string, error) {
	if s.task == nil {
		return nil, nil, nil
	}
	return []*work.Task{s.task}, nodeNames, nil
}

func (s *storedJob) Events(ctx context.Context, _, from uint64) (page []*work.Events, _ map[uint64]string, _ error) {
	time.Sleep(s.delay)
	n := 0
	for i := max(int(from)-1, len(s.batches)-dc.MaxJobEvents); i < len(s.batches) && n < dc.MaxScanPage; i++ {
		page, n = append(page, s.batches[i]), n+len(s.batches[i].Events)
	}
	s.sent += n
	return page, nodeNames, ctx.Err()
}

func (s *storedJob) handler(rules *policy.Rules) http.Handler {
	s.fake = &fake{rules: rules}
	sources := s.sources()
	sources.Jobs = s
	return Data(sources)
}

// outline has a line for each attempt: task/number node state exit (reason) and the times of its output.
func outline(list *attemptList) (lines []string) {
	for _, a := range list.Attempts {
		exit, _ := json.Marshal(a.Exit)
		lines = append(lines, fmt.Sprintf("%d/%d %s %s %s (%s) %d-%d",
			a.Task, a.Number, a.Node, a.State, exit, a.Reason+a.Note, a.SinceMs, a.UntilMs))
	}
	return lines
}

func TestEventsTellHowEachAttemptEndedAndWhereItsOutputIs(t *testing.T) {
	s := &storedJob{}
	s.add(1000, "submitted -1 0 version 1", "placed 0 1", "placed 1 1")
	s.add(1100, "started 0 1", "started 1 1")
	s.add(2000, "updated -1 0 version 2", "evicted 0 1 updated")
	s.add(2100, "exited 0 1 exit 143: updated")
	s.add(2200, "placed 0 1 attempt 2")
	s.add(3000, "oom 0 1 !", "exited 0 1 exit 137: killed: twice", "retried 0 1 failure 1")
	s.add(4000, "placed 0 2 attempt 3")
	s.add(5000, "lost 0 2 its node is down")
	s.add(6000, "placed 0 1 attempt 4")
	s.add(7000, "exited 0 1 exit 0", "retried 0 1 failure 2")
	s.add(8000, "placed 0 2 attempt 5", "started 0 2")
	s.add(9000, "stopped -1 0", "exited 1 1 exit 143: ended by signal SIGTERM")
	h := s.handler(nil)
	all := []string{
		"0/5 n2 running null () 7500-0",
		"0/4 n1 failed 0 () 5500-67000",
		"0/3 n2 lost null (its node is down) 3500-7500",
		"0/2 n1 failed 137 (killed: twice!) 2150-5500",
		"0/1 n1 stopped 143 (updated) 500-2150",
	}
	for target, want := range map[string][]string{
		"attempts?name=web&task=0": all,
		"attempts?name=web&task=1": {"1/1 n1 stopped 143 (ended by signal SIGTERM) 500-69000"},
		"attempts?name=web&task=2": nil,
		"failures?name=web":        all[1:4],
	} {
		got := get[attemptList](t, h, target).Data
		if diff := cmp.Diff(outline(got), want); diff != "" || got.More || got.SearchedMs != 0 {
			t.Errorf("%s: %+v\n%s", target, got, diff)
		}
		changes := []change{{2000, "updated", "version 2"}, {1000, "submitted", "version 1"}}
		if diff := cmp.Diff(got.Changes, changes); diff != "" {
			t.Errorf("%s: %s", target, diff)
		}
	}
}

func TestOfThousandsOfAttemptsTheLatestAreShown(t *testing.T) {
	s := &storedJob{}
	for n := int64(1); n <= 5000; n++ {
		s.add(n*10_000, fmt.Sprint("placed 0 1 attempt ", n))
		s.add(n*10_000+1000, "exited 0 1 exit 1", "retried 0 1")
	}
	h := s.handler(nil)
	for target, rows := range map[string]int{"attempts?name=web": pageRows, "failures?name=web": failureRows} {
		got := get[attemptList](t, h, target).Data
		if len(got.Attempts) != rows || !got.More {
			t.Fatalf("%s: %d attempts, more: %v", target, len(got.Attempts), got.More)
		}
		for i, a := range got.Attempts {
			if int(a.Number) != 5000-i || a.State != "failed" {
				t.Errorf("%s: row %d is %+v", target, i, a)
			}
		}
	}
}

func TestAnArrayIsSearchedWithinBounds(t *testing.T) {
	const tasks, perCommand = 100_000, 500
	s := &storedJob{}
	for from := 0; from < tasks; from += perCommand {
		for _, format := range []string{"placed %d 1", "started %d 1", "exited %d 1 exit 1"} {
			var lines []string
			for i := range perCommand {
				lines = append(lines, fmt.Sprintf(format, from+i))
			}
			s.add(int64(len(s.batches)+1)*1000, lines...)
		}
	}
	h := s.handler(nil)
	got := get[attemptList](t, h, "failures?name=web").Data
	if len(got.Attempts) != failureRows || got.Attempts[0].Task != tasks-1 || s.sent > 2*maxEventsScanned {
		t.Errorf("after %d events, the failures are %q", s.sent, outline(got))
	}
	s.sent = 0
	got = get[attemptList](t, h, "attempts?name=web&task=7").Data
	if diff := cmp.Diff(outline(got), []string{"7/1 n1 failed 1 () 500-63000"}); diff != "" || s.sent > 4*tasks {
		t.Errorf("after %d events: %s", s.sent, diff)
	}

	// With a slow leader, the answer has the task's record, and says how far the search has come.
	s.delay = time.Second
	s.task = &work.Task{Index: 7, Attempt: 1, Node: 1, State: work.Task_FAILED, Exit: 1, PlacedMs: 1000, EndedMs: 3000}
	synctest.Test(t, func(t *testing.T) {
		got := get[attemptList](t, s.handler(nil), "attempts?name=web&task=7").Data
		if diff := cmp.Diff(outline(got), []string{"7/1 n1 failed 1 () 500-63000"}); diff != "" || got.SearchedMs == 0 {
			t.Errorf("searched back to %d: %s", got.SearchedMs, diff)
		}
	})
}

func TestAnAttemptThatBeganBeforeTheKeptEventsHasItsNumber(t *testing.T) {
	s := &storedJob{task: &work.Task{Index: 1, Attempt: 4, Node: 2, State: work.Task_RUNNING, PlacedMs: 700}}
	for range dc.MaxJobEvents {
		s.add(1000, "signalled -1 0 1")
	}
	s.add(2000, "exited 0 1 exit 2", "unhealthy 1 2 refused")
	s.add(3000, "placed 0 1 attempt 8")
	for task, want := range [][]string{
		{"0/8 n1 placed null () 2500-0", "0/7 n1 failed 2 () 0-2500"},
		{"1/4 n2 running null (refused) 200-0"},
	} {
		got := get[attemptList](t, s.handler(nil), fmt.Sprint("attempts?name=web&task=", task)).Data
		if diff := cmp.Diff(outline(got), want); diff != "" || got.SearchedMs != 1000 {
			t.Errorf("searched back to %d: %s", got.SearchedMs, diff)
		}
	}
}

func TestVersionsAreCompared(t *testing.T) {
	s := &storedJob{specs: []string{"a\n--- b\n", "a\nc\n", "a\nc\n", strings.Repeat("\n", dc.MiB)}}
	h := s.handler(nil)
	for query, want := range map[string][]string{
		"version=2&against=1": {"@@ -1,2 +1,2 @@", " a", "---- b", "+c"}, "version=3&against=2": {}, "version=1": {},
	} {
		if diff := cmp.Diff(get[specDetail](t, h, "spec?name=web&"+query).Data.Diff, want); diff != "" {
			t.Errorf("%s: %s", query, diff)
		}
	}
	got := get[specDetail](t, h, "spec?name=web&against=1").Data
	if got.Text != s.specs[3] || len(got.Diff) != maxDiffLines || got.Omitted != dc.MiB+3-maxDiffLines {
		t.Errorf("%d bytes, %d lines of differences and %d more", len(got.Text), len(got.Diff), got.Omitted)
	}
	for target, want := range map[string]string{
		"spec?name=web&against=9": "version 9 is not kept", "spec?name=web&version=x": "expected a number",
		"spec?name=x": "removed", "versions?name=x": "removed", "failures?name=x": "removed",
		"attempts?name=x": "removed", "attempts?name=web&task=-1": "expected a number", "log?task=1": "name the job",
	} {
		if a := get[struct{}](t, h, target); a.Data != nil || !strings.Contains(a.Error, want) {
			t.Errorf("%s: got %+v, want %q", target, a, want)
		}
	}
}

func TestAJobShowsOnlyWhatItsFilesWould(t *testing.T) {
	s := &storedJob{specs: []string{"old-password", "new-password"}, task: &work.Task{Attempt: 1, Reason: "recorded"}}
	s.task.Programs = []*work.Program{{Name: "proxy"}}
	s.add(1000, "exited 1 1 exit 1: crashed")
	for _, c := range []struct {
		uid                  uint32
		file, target, secret string // denying the file hides the secret
	}{
		{ada, "spec", "spec?", "new-password"},
		{ada, "spec", "spec?version=1", "old-password"},
		{ada, "versions/1", "spec?against=1", "old-password"},
		{ada, "versions/1", "versions?", "[1,"},
		{ada, "versions", "versions?", "[1,"},
		{0, "", "spec?", "new-password"},
		{bob, "events", "failures?", "crashed"},
		{bob, "events", "attempts?task=1", "crashed"},
		{bob, "tasks/0/status", "attempts?task=0", "recorded"},
		{bob, "ps", "job?", "recorded"},
		{bob, "tasks/0/status", "job?", "proxy"},
		{bob, "why", "job?", "onerror"},
		{web.Nobody, "status", "job?", "phase"},
	} {
		denied := path.Join("jobs/web", c.file)
		rules := policy.New(false, []policy.Rule{
			{Line: 1, Deny: true, UIDs: []uint32{c.uid}, Verbs: []dc.Verb{dc.VerbRead}, Path: denied},
		}, nil)
		if body := bodyFor(t, s.handler(nil), c.uid, c.target); !strings.Contains(body, c.secret) {
			t.Errorf("%+v: without a rule, the answer is %s", c, body)
		}
		if body := bodyFor(t, s.handler(rules), c.uid, c.target); strings.Contains(body, c.secret) {
			t.Errorf("%+v: with the rule, the answer is %s", c, body)
		}
	}
	for _, uid := range []uint32{bob, web.Nobody} {
		for _, target := range []string{"spec?", "spec?version=1", "spec?against=1", "versions?"} {
			if body := bodyFor(t, s.handler(nil), uid, target); !strings.HasPrefix(body, `{"error":"`) ||
				!strings.Contains(body, "only the job's owner") {
				t.Errorf("uid %d, %s: %s", uid, target, body)
			}
		}
	}
}

func bodyFor(t *testing.T, h http.Handler, uid uint32, target string) string {
	who := dc.Principal{UID: uid, GID: uid, Node: 1, Command: "web", Via: &dc.Delegation{Web: true, Subject: uid}}
	w, ctx := httptest.NewRecorder(), dc.WithPrincipal(t.Context(), who)
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/ui/"+target+"&name=web", nil))
	return w.Body.String()
}

func TestTheLogCallsUsersByName(t *testing.T) {
	var lines history
	for _, source := range []string{"user:0", "user:0,job:web", "user:1001", "user:7", "user:eve,web", "job:0/0"} {
		lines = append(history{{Source: source}}, lines...)
	}
	names := func(context.Context) (map[uint32]string, error) { return map[uint32]string{ada: "ada"}, nil }
	var got []string
	for _, r := range get[logList](t, Data(Sources{Now: time.Now, Logs: lines, UserNames: names}), "log").Data.Records {
		got = append(got, r.Source)
	}
	want := []string{"user:root", "user:root,job:web", "user:ada", "user:7", "user:eve,web", "job:0/0"}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
}
