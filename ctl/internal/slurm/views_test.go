package slurm

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc/work"
)

// viewTime is when the jobs of viewJobs are looked at.
var viewTime = time.Date(2026, 12, 29, 23, 6, 7, 0, time.Local)

func ago(seconds int64) int64 { return viewTime.UnixMilli() - 1000*seconds }

func runningTask(task uint32, node string, seconds int64) work.BatchTask {
	return work.BatchTask{Task: task, State: "running", Attempt: 1, Node: node, PlacedMs: ago(seconds)}
}

func endedTask(task uint32, state string, exit int32) work.BatchTask {
	return work.BatchTask{
		Task: task, State: state, Attempt: 1, Node: "n1", PlacedMs: ago(15), EndedMs: ago(11), Exit: &exit,
	}
}

func batchOf(id uint64, name, phase string, tasks ...work.BatchTask) *work.BatchJob {
	b := &work.BatchJob{
		ID: id, Name: name, Phase: phase, Count: max(1, uint32(len(tasks))), SubmittedMs: ago(15), Tasks: tasks,
		Need: work.Quantities{MilliCPU: 1000, MemoryMiB: 100}, Processes: 1, CPUsPerTask: 1, Account: "root",
	}
	if slices.Contains([]string{"succeeded", "failed", "stopped"}, phase) {
		b.EndedMs = ago(11)
	}
	return b
}

// viewJobs are like those of the session with Slurm 22.05.8 from which testdata/views.txt has its layouts.
func viewJobs() map[uint64]*work.BatchJob {
	all := map[uint64]*work.BatchJob{}
	for _, b := range []*work.BatchJob{
		batchOf(1, "ok", "succeeded", endedTask(0, "succeeded", 0)),
		batchOf(2, "a-very-long-job-name", "failed", endedTask(0, "failed", 3)),
		batchOf(4, "timeout", "failed", endedTask(0, "failed", 143)),
		batchOf(5, "run", "running", runningTask(0, "n1", 12)),
		batchOf(6, "arr", "running", runningTask(0, "n1", 12), runningTask(1, "n2", 12)),
		batchOf(19, "dep", "waiting"),
		batchOf(20, "held", "running"),
		batchOf(21, "multi", "running", runningTask(0, "n2", 9), runningTask(1, "n3", 9)),
		batchOf(22, "cancelled", "stopped"),
		batchOf(23, "cancelrun", "stopped", endedTask(0, "stopped", 143)),
		batchOf(24, "arr2", "running"),
		batchOf(35, "susp", "running", runningTask(0, "n2", 4)),
	} {
		all[b.ID] = b
	}
	all[4].Tasks[0].TimedOut, all[4].TimeMs = true, 60_000
	all[5].TimeMs, all[5].CPUsPerTask, all[5].Need = 26*3600_000, 2, work.Quantities{MilliCPU: 2000, MemoryMiB: 500}
	all[5].Comment, all[5].Workdir = "hello", "/dc/data/w"
	all[5].Stdout, all[5].Stderr = "/dc/data/w/slurm-%j.out", "/dc/data/w/%x.err"
	all[6].Array, all[6].TimeMs = &work.BatchArray{First: 1, Step: 1, Parallel: 2}, 90*60_000
	all[6].Count, all[6].IDs = 9, 9
	all[19].After = []work.BatchDependency{{ID: 5, On: "succeeded"}}
	all[24].Array, all[24].Count, all[24].IDs = &work.BatchArray{First: 1, Step: 2}, 5, 5
	all[20].Paused, all[24].Paused, all[35].Paused = true, true, true
	return all
}

func viewNodes() []node {
	sized := func(name, state string, cores, memory, used int64) node {
		return node{
			name: name, state: state, capacity: work.Amount{work.CPU: cores * 1000, work.Memory: memory},
			reserved: work.Amount{work.CPU: used * 1000, work.Memory: used * 100, work.Slots: used},
		}
	}
	nodes := []node{
		sized("g1", work.NodeDraining, 4, 2000, 0), sized("n1", work.NodeUp, 4, 2000, 4),
		sized("n2", work.NodeUp, 4, 2000, 2), sized("n3", work.NodeUp, 8, 4000, 1),
		sized("n4", work.NodeDown, 4, 2000, 0),
	}
	nodes[0].labels = map[string]string{"partition": "verylongpartition"}
	return nodes
}

// view runs a command on viewJobs and viewNodes.
func view(words []string) string {
	var out strings.Builder
	e := &Env{Stdout: &out, Mount: func() (string, error) { return "/mnt/none", nil }}
	for ; strings.Contains(words[0], "="); words = words[1:] {
		e.Environ = append(e.Environ, words[0])
	}
	v := &viewer{e.idNames(), viewTime}
	var err error
	switch args := words[1:]; words[0] {
	case "squeue":
		var c *queueCall
		if c, err = e.readQueueCall(args, viewTime); err == nil {
			err = c.print(&out, v, c.pick(viewJobs()))
		}
	case "sacct":
		var c *accountingCall
		if c, err = e.readAccountingCall(args, viewTime); err == nil {
			err = c.print(&out, v, c.pick(viewJobs()))
		}
	case "sinfo":
		var c *infoCall
		if c, err = e.readInfoCall(args); err == nil {
			err = c.print(&out, viewNodes(), viewTime)
		}
	case "show-job":
		var q query
		err = setJobIDs(&q.ids)(args[0])
		row := v.rows(q.pick(viewJobs()), true, func(*element) bool { return true })[0]
		out.WriteString(strings.Join(row.record(true), "\n") + "\n")
	default:
		err = errors.New("no such command")
	}
	if err != nil {
		out.WriteString("error: " + err.Error() + "\n")
	}
	return out.String()
}

// In testdata/views.txt, ~ in a command stands for a space, and each line of output ends with $.
func TestViews(t *testing.T) {
	text, err := os.ReadFile("testdata/views.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range strings.Split(string(text), "\n> ")[1:] {
		line, want, _ := strings.Cut(block+"\n", "\n")
		words := strings.Fields(line)
		for i := range words {
			words[i] = strings.ReplaceAll(words[i], "~", " ")
		}
		if want = strings.TrimRight(want, "\n"); want != "" {
			want += "\n"
		}
		if diff := cmp.Diff(strings.ReplaceAll(view(words), "\n", "$\n"), want); diff != "" {
			t.Errorf("%s (-got +want):\n%s", line, diff)
		}
	}
}

func TestStates(t *testing.T) {
	with := func(task work.BatchTask, change func(*work.BatchTask)) work.BatchTask { change(&task); return task }
	lost := func(t *work.BatchTask) { t.Lost = true }
	oom := func(t *work.BatchTask) { t.OutOfMemory = true }
	ending := func(t *work.BatchTask) { t.Ending = true }
	live, second := runningTask(0, "n1", 1), runningTask(1, "n2", 1)
	for _, test := range []struct {
		phase string
		tasks []work.BatchTask
		want  string
	}{
		{"running", nil, "PENDING Resources 0:0"},
		{"stopping", nil, "CANCELLED None 0:0"},
		{"running", []work.BatchTask{with(endedTask(0, "pending", -1), lost)}, "PENDING Resources 0:0"},
		{"running", []work.BatchTask{{State: "placed", Attempt: 1, PlacedMs: 1}}, "RUNNING None 0:0"},
		{"stopping", []work.BatchTask{with(live, ending)}, "COMPLETING None 0:0"},
		{"failed", []work.BatchTask{with(endedTask(0, "failed", -1), lost)}, "NODE_FAIL NodeDown 0:0"},
		{"failed", []work.BatchTask{with(endedTask(0, "failed", 137), oom)}, "OUT_OF_MEMORY OutOfMemory 0:125"},
		{"succeeded", []work.BatchTask{with(endedTask(0, "succeeded", 0), oom)}, "COMPLETED None 0:0"},
		{"failed", []work.BatchTask{endedTask(0, "failed", 137)}, "FAILED NonZeroExitCode 137:0"},
		{"failed", []work.BatchTask{endedTask(0, "failed", 0)}, "FAILED NonZeroExitCode 1:0"},
		// Jobs of two nodes.
		{"running", []work.BatchTask{live, endedTask(1, "succeeded", 0)}, "RUNNING None 0:0"},
		{"running", []work.BatchTask{endedTask(0, "succeeded", 0), second}, "COMPLETING None 0:0"},
		{"running", []work.BatchTask{endedTask(0, "pending", 143), with(second, ending)}, "COMPLETING None 0:0"},
		{"stopped", []work.BatchTask{endedTask(0, "succeeded", 0), endedTask(1, "stopped", 143)}, "COMPLETED None 0:0"},
		{
			"failed",
			[]work.BatchTask{endedTask(0, "failed", 3), endedTask(1, "failed", 4)},
			"FAILED NonZeroExitCode 3:0",
		},
		{
			"failed",
			[]work.BatchTask{endedTask(0, "stopped", 143), with(endedTask(1, "failed", -1), lost)},
			"NODE_FAIL NodeDown 0:0",
		},
	} {
		j := newJob(batchOf(1, "a", test.phase, test.tasks...))
		r := jobRow{element: &j.elements[0]}
		got := strings.Join([]string{string(r.state), r.why(), r.exitCode()}, " ")
		if got != test.want || len(j.elements) != 1 {
			t.Errorf("%s %+v: got %q of %d elements, want %q", test.phase, test.tasks, got, len(j.elements), test.want)
		}
	}
}

func TestANameCannotAddALine(t *testing.T) {
	var out strings.Builder
	columns, _ := queueFields.percentFormat("%4j|%j")
	j := newJob(batchOf(1, "é\n2\x1b[m", "running"))
	err := printTable(&out, look{noHeader: true}, columns, []jobRow{{element: &j.elements[0]}})
	if want := "é?2?|é?2?[m\n"; err != nil || out.String() != want {
		t.Errorf("got %q, %v; want %q", out.String(), err, want)
	}
}

func TestJobIDs(t *testing.T) {
	got, err := parseJobIDs("12,12_3 12_[4-5,1%2],12.0,12_*,12_3.batch")
	want := []jobID{
		{"12", 12, nil, ""},
		{"12_3", 12, []int{3}, ""},
		{"12_[4-5,1%2]", 12, []int{1, 4, 5}, ""},
		{"12.0", 12, nil, "0"},
		{"12_*", 12, nil, ""},
		{"12_3.batch", 12, []int{3}, "batch"},
	}
	if diff := cmp.Diff(got, want, cmp.AllowUnexported(jobID{})); diff != "" || err != nil {
		t.Errorf("%v (-got +want):\n%s", err, diff)
	}
	for _, bad := range []string{"", ",", "x", "-1", "12_", "12_[]", "12_[3-1]", "12_[0-999999]", "12.x", "12_[1"} {
		if ids, err := parseJobIDs(bad); err == nil {
			t.Errorf("%q is read as %v", bad, ids)
		}
	}
}

func TestTimes(t *testing.T) {
	for text, want := range map[string]string{
		"now": "2026-12-29T23:06:07", "now-90": "2026-12-29T23:04:37", "now-1hour": "2026-12-29T22:06:07",
		"NOW-2days": "2026-12-27T23:06:07", "now+1week": "2027-01-05T23:06:07", "midnight": "2026-12-29T00:00:00",
		"teatime": "2026-12-29T16:00:00", "9:30": "2026-12-29T09:30:00", "09:30:05pm": "2026-12-29T21:30:05",
		"0301": "2026-03-01T00:00:00", "030125": "2025-03-01T00:00:00", "03.01-10:00": "2026-03-01T10:00:00",
		"03/01/25-10:00:01": "2025-03-01T10:00:01", "2020-01-02": "2020-01-02T00:00:00",
		"2020-01-02T03:00": "2020-01-02T03:00:00",
		"":                 "", "now-1year": "", "2020-13-01": "", "25:00": "", "now-": "",
	} {
		at, err := parseTime(text, viewTime)
		if (err != nil) != (want == "") || err == nil && at.Format(dateLayout) != want {
			t.Errorf("%q: got %v, %v; want %q", text, at, err, want)
		}
	}
	clocks := map[int64]string{0: "0:00", 61: "1:01", 600: "10:00", 3600: "1:00:00", 86400: "1-00:00:00"}
	for seconds, want := range clocks {
		if got := shortClock(seconds); got != want {
			t.Errorf("%d s: got %s, want %s", seconds, got, want)
		}
	}
}

func TestAHostListKeepsItsOrder(t *testing.T) {
	names := strings.Fields("a1 a2 a3 b a5 c09 c10 a9 a10 a2 a2")
	if got, want := foldInOrder(names), "a[1-3],b,a5,c[09-10],a[9-10],a2,a2"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func FuzzJobIDs(f *testing.F) {
	f.Add("12,12_3 12_[4-5,1%2],12.0")
	f.Fuzz(func(t *testing.T, list string) {
		ids, _ := parseJobIDs(list)
		for _, id := range ids {
			again, err := parseJobID(id.text)
			if err != nil || again.number != id.number || !slices.IsSorted(id.indexes) {
				t.Errorf("%q gives %+v, and then %+v, %v", list, id, again, err)
			}
		}
	})
}

// The times are those that Slurm 22.05 gives.
func TestBeginTimes(t *testing.T) {
	now := time.Date(2026, 12, 31, 10, 28, 17, 0, time.UTC)
	for text, want := range map[string]string{
		"now+1hour": "2026-12-31T11:28:17", "now+60": "2026-12-31T10:29:17", "09:00": "2027-01-01T09:00:00",
		"noon": "2026-12-31T12:00:00", "midnight": "2027-01-01T00:00:00", "tomorrow": "2027-01-01T00:00:00",
		"01/05": "2027-01-05T00:00:00", "12/30": "2027-12-30T00:00:00", "today": "", "2020-01-01": "",
	} {
		got, err := parseBegin(text, now)
		if err != nil || got.IsZero() != (want == "") || want != "" && got.Format(dateLayout) != want {
			t.Errorf("%s: got %v, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzTimes(f *testing.F) {
	f.Add("now-1hour")
	f.Add("03/01/25-10:00:01")
	f.Fuzz(func(t *testing.T, text string) {
		if at, err := parseTime(text, viewTime); err == nil && at.Location() != viewTime.Location() {
			t.Errorf("%q gives %v, in another zone", text, at)
		}
		if at, _ := parseBegin(text, viewTime); !at.IsZero() && !at.After(viewTime) {
			t.Errorf("%q begins in the past, at %v", text, at)
		}
	})
}

// FuzzFormats gives a text to each option that takes a format or an order.
func FuzzFormats(f *testing.F) {
	for _, seed := range []string{queueFormat, "jobid:.3|,name", "JobID%-3,st", "P,-t", "%%%", "%.\xff"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, call := range []string{"squeue -o", "squeue -O", "squeue -S", "sacct -o", "sinfo -o", "sinfo -O"} {
			if out := view(append(strings.Fields(call), text)); !strings.HasSuffix(out, "\n") {
				t.Errorf("%s %q prints %q", call, text, out)
			}
		}
	})
}
