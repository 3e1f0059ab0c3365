package mapreduce

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"missingos/srv/dc/work"
)

// A rig runs the tasks of a job one after the other, with a local directory as /dc.
type rig struct {
	*testing.T
	Job
}

func newRig(t *testing.T) *rig {
	t.Setenv("LC_ALL", "C")
	r := &rig{t, Job{
		Root: t.TempDir(), Input: []string{"/dc/data/in"}, Output: "/dc/data/out", Scratch: "/dc/data/.scratch",
		Map: []string{"cat"}, SplitBytes: 1 << 20, MemoryBytes: 1 << 20, Format013: true,
	}}
	r.write("in/empty", "")
	return r
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) write(name, text string) {
	name = r.local("/dc/data/" + name)
	r.check(os.MkdirAll(filepath.Dir(name), 0o755))
	r.check(os.WriteFile(name, []byte(text), 0o644))
}

func (r *rig) run(index int) (status int, printed string) {
	var out strings.Builder
	t := &task{Job: r.Job, index: index, number: index, attempt: 1, stdout: &out, stderr: &out}
	return t.exit(t.run()), out.String()
}

func (r *rig) must(index int) string {
	r.Helper()
	status, printed := r.run(index)
	if status != 0 {
		r.Fatalf("task %d of %q: status %d: %s", index, r.Map, status, printed)
	}
	return printed
}

func (r *rig) fails(index, want int, says string) {
	r.Helper()
	if status, printed := r.run(index); status != want || !strings.Contains(printed, says) {
		r.Errorf("task %d of %q: status %d and %q, want %d and %q", index, r.Map, status, printed, want, says)
	}
}

func (r *rig) shell(line string) string {
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = r.local("/dc/data")
	out, err := cmd.Output()
	r.check(err)
	return string(out)
}

// result runs each task twice, as if its node were lost just before it reports.
func (r *rig) result() string {
	r.Helper()
	splits, _ := ParseReport(r.must(0))
	for index := range int(splits) + r.Reducers + 2 {
		r.must(index)
		r.must(index)
	}
	return r.shell("cat out/part-* && rm -r out")
}

func TestConstantsEqualThoseOfTheScheduler(t *testing.T) {
	got := [...]int{maxSplits, maxLocatedSplits, maxSplitNodes, exitPermanent}
	if want := [...]int{work.MaxSplits, work.MaxLocatedSplits, work.MaxSplitNodes, work.ExitPermanent}; got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestResultsEqualThePipelineOnOneMachine(t *testing.T) {
	r := newRig(t)
	r.SplitBytes = 100 << 10
	numbers, long := r.shell("seq 30000"), strings.Repeat("long ", 70000)
	r.write("in/1", "\ufeffdos\r\nlines\r\nno newline")
	r.write("in/2", gzipped(numbers)+gzipped("second member"))
	r.write("in/3", numbers+long+"\n")
	r.write("in/4", zstded("a b\n")+zstded("end"))
	r.write("all", "\ufeffdos\r\nlines\r\nno newline"+numbers+"second member"+numbers+long+"\na b\nend")
	const sum = `awk -F'\t' '{ n[$1] += $2 } END { for (k in n) print k "\t" n[k] }'`
	for _, tt := range []struct{ mapper, combiner, reducer string }{
		{"cat", "", ""},
		{"grep 29999", "", ""},
		{"cat", "", "cat"},
		{`tr ' ' '\n'`, "", "uniq -c"},
		{`awk '{ print substr($1, 1, 2) "\t1" }'`, sum, sum + " | sort"},
	} {
		pipeline := "<all " + tt.mapper
		if r.Map = []string{tt.mapper}; tt.reducer != "" {
			r.Reduce, r.Reducers, pipeline = []string{tt.reducer}, 3, pipeline+" | sort | "+tt.reducer
		}
		if tt.combiner != "" {
			r.Combine = []string{tt.combiner}
		}
		if got, want := r.result(), r.shell(pipeline); got != want {
			t.Errorf("%s: got %d bytes, which differ from the %d of one machine", pipeline, len(got), len(want))
		}
	}
	const want = "cuts\ninputs\nshuffle-00000\nshuffle-00001\nshuffle-00002\nunpack\n"
	r.SplitBytes = 300 << 10
	r.Combine, r.Reduce, r.Reducers = []string{"echo $DC_INDEX/$DC_COUNT"}, []string{"cat"}, 4
	if got, files := r.result(), r.shell("ls .scratch"); got != "0/3\n1/3\n2/3\n" || files != want {
		t.Errorf("the combiners printed %q, and the scratch files are %q", got, files)
	}
}

func TestEmptyInputRunsOneMapper(t *testing.T) {
	r := newRig(t)
	if r.Map = []string{"wc", "-l"}; r.result() != "0\n" {
		t.Error("wc has not run once")
	}
}

func TestWhichExitsAreFailures(t *testing.T) {
	r := newRig(t)
	r.write("in/a", strings.Repeat("line\n", 100_000))
	for line, want := range map[string]string{
		"grep -c error": "0\n", "cat | A=1 /bin/grep -E 'x|y;' 2>&1\n": "", "grep x | wc -l": "0\n",
		"head -n 1": "line\n", "cat | head -n 1": "line\n", "true": "",
	} {
		r.Map = []string{line}
		if got := r.result(); got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
	r.must(0)
	for line, status := range map[string]int{
		"false": 1, "grep x; exit 1": 1, "false '| grep'": 1, "ls /missing | grep x": 1, "grep '['": 2,
		"cat; exit 7": 7, "missing | cat": 127, "kill -9 $$": 137, `sh -c 'echo a; kill -9 $$' | cat`: 137,
	} {
		r.Map = []string{line}
		r.fails(1, status, "the map command failed")
	}
	if left := r.shell("cd .scratch; find . -type f | sort"); left != "./cuts\n./inputs\n./unpack\n" {
		t.Errorf("failed mappers have left %q", left)
	}
	r.Map, r.Reduce, r.Reducers = []string{"cat"}, []string{"head -n 1"}, 1
	if got := r.result(); got != "line\n" {
		t.Errorf("a reducer that exits early: got %q", got)
	}
}

func TestTheFirstResultCounts(t *testing.T) {
	r := newRig(t)
	r.Map = []string{"echo first"}
	r.must(0)
	slow := &task{Job: r.Job, number: 3, attempt: 1}
	r.check(slow.commit(r.partFile(0), func(w io.Writer) error {
		r.must(1)
		_, err := fmt.Fprintln(w, "second")
		return err
	}))
	r.must(2)
	if got := r.shell("cat out/*"); got != "first\n" {
		t.Errorf("got %q", got)
	}
}

func TestErrorsNameTheirCause(t *testing.T) {
	r := newRig(t)
	for _, name := range []string{"/dc/data/missing", "/dc/data/*/*.txt"} {
		r.Input = []string{"/dc/data/in", name}
		r.fails(0, exitPermanent, "input "+name+": no such file")
	}
	r.Input, r.SplitBytes = r.Input[:1], 1
	r.write("in/a", strings.Repeat("\n", maxSplits+1))
	r.fails(0, exitPermanent, "MaxSplits")

	r.Map, r.SplitBytes = []string{"yes | cat"}, 1<<20
	r.must(0)
	r.check(os.Symlink("/dev/full", r.scratch("task-1.1")))
	r.fails(1, 1, "the disk is full")

	r.shell("mkdir out") // a plain rename would replace it
	r.fails(2, exitPermanent, "output /dc/data/out already exists")
	r.fails(0, exitPermanent, "output /dc/data/out already exists")
	r.Output, r.Scratch = "/dc/data/missing/out", "/dc/data/missing/.scratch"
	r.fails(0, exitPermanent, "cannot write to /dc/data/missing: no such file")
}

func FuzzLastProgram(f *testing.F) {
	f.Add(`a | B=1 grep "x|\"" $(y; z) 2>&1 \`)
	f.Fuzz(func(t *testing.T, line string) {
		if program := lastProgram(line); !strings.Contains(line, program) {
			t.Errorf("got %q", program)
		}
	})
}
