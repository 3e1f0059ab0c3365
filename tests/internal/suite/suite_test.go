package main

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
)

func TestMain(m *testing.M) {
	if os.Getenv("BE_SUITE") != "" {
		main()
		return
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const header = "package p\nimport \"testing\"\n"

// repository returns a small repository, in which the given files are added or replaced.
func repository(changes map[string]string) fstest.MapFS {
	two := header + "func TestA(*testing.T) {}\nfunc TestAB(*testing.T) {}\n"
	files := map[string]string{
		"go.mod": "module m\ngo 1.26\n", "Makefile": "\nsoak:\n\tDC_SOAK=1\n", gateFile: "run ...",
		"tests/tools/race-skip": "", "tests/tools/race-long": "# slow\n^TestAB$\n",
		"fs/a_test.go": two, "ctl/a_test.go": two,
		scriptData + "/trees/kv.txtar": "", scriptData + "/trees/kv-history.txtar": "",
		"tests/script/a_test.go": header + `func TestTrees(t *testing.T) {
			t.Run("kv", func(*testing.T) {})
			t.Run("kv-history", func(*testing.T) {})
		}`,
	}
	maps.Copy(files, changes)
	root := fstest.MapFS{}
	for name, text := range files {
		root[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return root
}

func selected(t *testing.T, s *suite, selection string) (names []string) {
	t.Helper()
	runs, err := s.selectRuns(selection)
	must(t, err)
	for _, r := range runs {
		if !r.part.quick() {
			names = append(names, fmt.Sprint(r.part, " ", r.dir, " ", r.name))
		}
	}
	slices.Sort(names)
	return names
}

func TestTheShardsHaveEachTestOnce(t *testing.T) {
	s, err := load(os.DirFS("../../.."))
	must(t, err)
	all := selected(t, s, "")
	for _, n := range []int{1, 3, 7} {
		var got []string
		for k := 1; k <= n; k++ {
			names := selected(t, s, fmt.Sprint(k, "/", n))
			if len(names) <= len(all)/n/2 {
				t.Errorf("shard %d/%d has only %d of %d tests", k, n, len(names), len(all))
			}
			got = append(got, names...)
		}
		slices.Sort(got)
		if diff := cmp.Diff(got, all); diff != "" {
			t.Errorf("%d shards: %s", n, diff)
		}
	}
	for _, bad := range []string{"0/3", "4/3", "1/0", "1", "1/3x", "1/3/5", "-1/3", "all"} {
		if _, err := s.selectRuns(bad); err == nil {
			t.Errorf("the shard %q was accepted", bad)
		}
	}
}

func TestTheLastMatchingLineOfTheGateDecides(t *testing.T) {
	list := "run ...\r\nomit tests/... # slow\n\nrun tests/script TestTrees/kv\nomit ctl TestA\nrace fs"
	s, err := load(repository(map[string]string{gateFile: list}))
	must(t, err)
	want := []string{
		"test-packages ctl TestAB", "test-packages fs TestAB", "test-race fs TestA", "test-script tests/script TestTrees/kv",
	}
	if diff := cmp.Diff(selected(t, s, "gate"), want); diff != "" {
		t.Error(diff)
	}
	var out strings.Builder
	if s.printOmitted(&out); !strings.Contains(out.String(), "ctl: 1 of 2 tests\n  tests/script: 1 of 2 tests") {
		t.Errorf("the omitted tests are missing in %q", out.String())
	}
}

func TestATestThatNoTargetRunsIsFound(t *testing.T) {
	with := func(body string) string { return header + "func TestNew(t *testing.T) {\n\t" + body + "\n}\n" }
	for _, c := range []struct{ file, text, want string }{
		{"new/a_test.go", with(""), ""},
		{"new/a_test.go", "//go:build long\n\n" + with(""), ""},
		{"new/a_test.go", with(`if unset { t.Skip("DC_SOAK is not set; run it with make soak") }`), ""},
		{"new/a_test.go", "//go:build slow\n\n" + with(""), "build constraint"},
		{"new/a_windows_test.go", with(""), "build constraint"},
		{"new/a_test.go", with(`t.Skip("flaky")`), "always skipped"},
		{"new/a_test.go", with(`if unset { t.Skip("DC_NEW is not set") }`), "never sets DC_NEW"},
		{"new/a_test.go", with(`if unset { t.Skip("run it with make new") }`), "no target new"},
		{"ctl/go.mod", "", "in the module ctl"},
		{"tests/trips/a_test.go", with(""), "no target calls test-quiet"},
		{scriptData + "/new/a.txtar", "", "new/a.txtar"},
		{scriptData + "/trees/a.txt", "", "trees/a.txt"},
		{gateFile, "run fs TestA TestGone", `:1: "run fs TestGone" matches no test`},
		{gateFile, "omit gone", "matches no test"},
		{gateFile, "race ctl", "matches no test"},
		{gateFile, "\nskip fs", ":2: a line must begin"},
	} {
		s, err := load(repository(map[string]string{c.file: c.text}))
		if err == nil {
			err = s.check([]string{"test-packages", "test-race", "test-script"})
		}
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s with %q: got %v, want %q", c.file, c.text, err, c.want)
		}
	}
}

// call runs this program in a copy of a repository.
func call(t *testing.T, root fstest.MapFS, args ...string) (string, error) {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Dir = t.TempDir() + "/a b"
	cmd.Env = append(cmd.Environ(), "BE_SUITE=1", "DC_TESTS=gate")
	must(t, os.CopyFS(cmd.Dir, root))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestGoRunsExactlyTheSelectedTests(t *testing.T) {
	out, err := call(t, repository(map[string]string{
		gateFile: "run tests/script TestTrees/kv\nrun tests/chaos TestA CAUSE=variable",
		"tests/chaos/a_test.go": header + `import "os"
			func TestA(t *testing.T) { t.Error("the", os.Getenv("CAUSE")) }
			func TestAB(*testing.T) {}
			func TestTrees(*testing.T) {}`,
	}), "run", "test-script", "go", "test", "-vet=off", "-json", "-p=1")
	got := regexp.MustCompile(`(PASS|FAIL): \S+|the variable`).FindAllString(out, -1)
	want := []string{"the variable", "FAIL: TestA", "PASS: TestTrees/kv", "PASS: TestTrees"}
	if err == nil || !slices.Equal(got, want) {
		t.Errorf("got %v and %q, want a failure and %q", err, out, want)
	}
}

func TestASelectedTestThatDoesNotRunIsAFailure(t *testing.T) {
	root := repository(map[string]string{scriptData + "/trees/lock.txtar": ""})
	out, err := call(t, root, "run", "test-script", "go", "test", "-vet=off", "-json")
	if want := "TestTrees/lock of tests/script was selected"; err == nil || !strings.Contains(out, want) {
		t.Errorf("got %v and %q, want a failure and %q", err, out, want)
	}
}

func TestFuzzTargetsShareTheTimeAndGoOnAfterAFailure(t *testing.T) {
	root := repository(map[string]string{"fs/b_test.go": header + "func FuzzA(*testing.F) {}\nfunc FuzzB(*testing.F) {}"})
	out, err := call(t, root, "fuzz", "1m", "sh", "-c",
		`echo "$*"; case $* in *FuzzA*) exit 1;; *=1m0s*) echo execs: 1; esac`)
	if err == nil || !strings.Contains(out, "-fuzz=^FuzzB$ -fuzztime=30s") || !strings.Contains(out, "fs FuzzA: exit") {
		t.Errorf("got %v and %q, want a failure of FuzzA and 30s of FuzzB", err, out)
	}
	if strings.Count(out, "-fuzz=^FuzzB$") != 2 {
		t.Errorf("got %q, want one longer run of FuzzB, which has tried no input in the first", out)
	}
}

func TestTheEndOfTheTimeForFuzzingIsNoFailure(t *testing.T) {
	const head, tail = "--- FAIL: FuzzA (1.06s)\n    ", "context deadline exceeded\nFAIL\n"
	for output, want := range map[string]bool{
		head + tail:                   true,
		head + "a_test.go:7: " + tail: false,
		"fuzz: minimizing 30-byte failing input file\n" + head + tail: false,
	} {
		if got := onlyTimeRanOut(output); got != want {
			t.Errorf("%q: got %v, want %v", output, got, want)
		}
	}
}

func FuzzParseGate(f *testing.F) {
	f.Add("run ...\nomit fs TestA A=b # why\n")
	f.Fuzz(func(t *testing.T, text string) {
		rules, _ := parseGate(text)
		for _, r := range rules {
			again, err := parseGate(strings.Join(slices.Concat([]string{r.verb, r.pkg}, r.names, r.env), " "))
			if r.line = 1; err != nil || !cmp.Equal(again, []rule{r}, cmp.AllowUnexported(r)) {
				t.Errorf("got %v (%v), want %v", again, err, r)
			}
		}
	})
}
