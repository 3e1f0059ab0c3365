package main

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/tests/internal/admit"
)

func TestMain(m *testing.M) {
	if os.Args[0] == "timed" {
		main()
	}
	m.Run()
}

func timed(t *testing.T, status int, args ...string) string {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Args[0] = "timed"
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != status {
		t.Fatalf("got %v, want the status %d\n%s", err, status, out)
	}
	return string(out)
}

func contains(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in %q", want, text)
		}
	}
}

func TestEachKindOfFailureIsShown(t *testing.T) {
	file := filepath.Join(t.TempDir(), "times")
	out := timed(t, 1, file, "unit", "go", "test", "-json", "-vet=off", "-count=1",
		"./testdata/mixed", "./testdata/crash", "./testdata/broken")
	contains(t, out, "--- FAIL: TestFails/a/b", "the cause", "--- FAIL: TestCrashes", "panic: in another goroutine",
		"from a library", "undefined: missing", "broken [build failed]")
	if strings.Contains(out, "of no interest") || strings.Count(out, "--- FAIL") != 3 {
		t.Errorf("more than the failures is in %q", out)
	}
	contains(t, timed(t, 128+9, file, "killed", "sh", "-c", "printf text; kill -9 $$"), "text")
	timed(t, 0, file, "nothing", "true")
	contains(t, timed(t, 0, file), "it needs a tape drive", "unit: fail", "killed: fail", "nothing: pass", "the cause",
		"1 passed, 3 failed, 1 skipped")
	_, last, _ := strings.Cut(timed(t, 0, file), "nothing: pass")
	contains(t, last, "the cause", "panic: in another goroutine", "undefined: missing", "text", "load ", "RAPID_SEED=")
}

func TestTheErrorsOfAProgramAreRepeatedLast(t *testing.T) {
	file := filepath.Join(t.TempDir(), "times")
	timed(t, 2, file, "lint", "sh", "-c", "echo x is unused >&2; exit 2")
	contains(t, timed(t, 0, file), "x is unused")
}

func TestALongFailureKeepsItsEndsItsSeedAndItsEvidence(t *testing.T) {
	noise := strings.Repeat("noise\n", 1000)
	var out strings.Builder
	printExcerpt(&out, "first\n"+noise+"DC_SIM_SEED=7\n"+noise+"evidence: /dir\npanic: why\n"+noise+"last\n")
	contains(t, out.String(), "first", "DC_SIM_SEED=7", "evidence: /dir", "panic: why", "last")
	if lines := strings.Count(out.String(), "\n"); lines > 3*excerptLines {
		t.Errorf("got %d lines, want at most %d", lines, 3*excerptLines)
	}
}

func TestWaitingForATurnCostsATestNothing(t *testing.T) {
	var log strings.Builder
	p := newPart("part", io.Discard, &log)
	pkg, test := name{Package: "p"}, name{"p", "Test"}
	for second, e := range []event{
		{name: pkg, Action: "start"},
		{name: test, Action: "run"},
		{name: test, Action: "pause"},
		{name: test, Action: "cont"},
		{name: test, Action: "attr", Key: admit.WaitingAttr},
		{name: test, Action: "attr", Key: admit.WaitingAttr},
		{name: test, Action: "attr", Key: admit.ClusterAttr, Value: "/dir"},
		{name: test, Action: passed},
	} {
		e.Time = time.Unix(int64(second), 0)
		line, _ := json.Marshal(e)
		p.handleLine(string(line))
		p.charge(map[name]time.Duration{pkg: 10})
	}
	var got record
	err := json.Unmarshal([]byte(log.String()), &got)
	want := record{Part: "part", name: test, Result: passed, Elapsed: 3 * time.Second, CPU: 30, Cluster: true}
	if err != nil || got != want {
		t.Errorf("got %#v (%v), want %#v", got, err, want)
	}
}

func TestTheTimeOfAProcessCountsOnce(t *testing.T) {
	pkg, test := name{Package: "p"}, name{"p", "Test"}
	owners := map[int]name{2: pkg, 3: test}
	var s sampler
	got := map[name]time.Duration{}
	for _, sample := range [][]process{
		{{pid: 2, parent: 1, cpu: 1}, {pid: 3, parent: 2, cpu: 10}, {pid: 4, parent: 3}, {pid: 5, parent: 4, cpu: 100}},
		{{pid: 2, parent: 1, cpu: 2}, {pid: 3, parent: 2, cpu: 10}, {pid: 4, parent: 3, cpu: 20}, {pid: 5, cpu: 200}},
		{{pid: 2, parent: 1, cpu: 33}, {pid: 5, cpu: 300}}, // 3 and 4 have exited, and 5 is an orphan
	} {
		for owner, cpu := range s.advance(sample, func(pid int) name { return owners[pid] }) {
			got[owner] += cpu
		}
	}
	if diff := cmp.Diff(got, map[name]time.Duration{pkg: 3, test: 330}); diff != "" {
		t.Error(diff)
	}
}
