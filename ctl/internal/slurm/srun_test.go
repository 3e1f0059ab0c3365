package slurm

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"missingos/scheduler/driver/shim"
)

func stepOf(t *testing.T, line string) *stepOptions {
	t.Helper()
	o, _, err := (&Env{}).readStep(strings.Fields(line))
	if err != nil {
		t.Fatal(err)
	}
	return o
}

func jobOnThreeNodes() *jobShare {
	return &jobShare{hosts: []string{"n3", "n1", "n2"}, cores: 2, jobTasks: 5}
}

func TestTasksHaveEveryCommand(t *testing.T) {
	for _, name := range Names() {
		if !slices.Contains(shim.SlurmCommands, name) {
			t.Errorf("tasks do not get %s", name)
		}
	}
}

func TestStepLayouts(t *testing.T) {
	tooMany, noSuch := errTooManyCores.Error(), errNoSuchNodes.Error()
	for line, want := range map[string]string{
		"":                             "[2 2 1] on [0 1 2]",
		"-n1":                          "[1] on [0]",
		"-n4":                          "[2 1 1] on [0 1 2]",
		"-N1":                          "[2] on [0]",
		"-N2 -n2":                      "[1 1] on [0 1]",
		"-N1-2 -n4":                    "[2 2] on [0 1]",
		"-N3 -n2":                      "[1 1] on [0 1]",
		"-c2":                          "[1 1 1] on [0 1 2]",
		"--ntasks-per-node=1":          "[1 1 1] on [0 1 2]",
		"--ntasks-per-node=2 -n3":      "[2 1] on [0 1]",
		"-w n2":                        "[2] on [2]",
		"-w n2 -N2 -n2":                "[1 1] on [0 2]",
		"-w n[1-2] -n1":                "[1] on [1]",
		"-x n3 -n2":                    "[1 1] on [1 2]",
		"-n7 -O":                       "[3 2 2] on [0 1 2]",
		"-n7":                          tooMany,
		"-n1 -c3":                      tooMany,
		"-n4 -N2 --ntasks-per-node=1":  tooMany,
		"-N4":                          noSuch,
		"-w n9":                        noSuch,
		"-w n1 -x n1":                  noSuch,
		"-w n1,n2 -N1":                 noSuch,
		"-x n[1-3]":                    noSuch,
		"-O -N1 --ntasks-per-node=513": "more than 512 tasks on a node (maxRanksPerNode)",
	} {
		l, err := jobOnThreeNodes().plan(stepOf(t, line))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(l.ranks, " on ", l.choose(func(int, int) bool { return true }))
		}
		if got != want {
			t.Errorf("srun %s: got %s, want %s", line, got, want)
		}
	}
}

func TestStepsShareTheCores(t *testing.T) {
	job, dir := jobOnThreeNodes(), t.TempDir()
	var held []*reservation
	reserve := func(line string, wantID int, want ...int) {
		t.Helper()
		o := stepOf(t, line)
		l, _ := job.plan(o)
		r, err := job.reserve(t.Context(), dir, l, o.overlap, func() { held[0].file.Close() })
		if err != nil || r.id != wantID || !slices.Equal(r.nodes, want) {
			t.Fatalf("srun %s: got %+v, %v; want step %d on %v", line, r, err, wantID, want)
		}
		held = append(held, r)
		t.Cleanup(func() { r.file.Close() })
	}
	reserve("-n1", 0, 0)
	reserve("-n1 -c2", 1, 1)
	reserve("-n2", 2, 0, 2)
	reserve("-n6 --overlap", 3, 0, 1, 2)
	reserve("-n1", 4, 2)
	if _, err := held[0].file.Stat(); err != nil {
		t.Fatal("a step has waited while cores were free")
	}
	reserve("-n1", 5, 0) // after the first has ended
}

func TestStepFiles(t *testing.T) {
	for line, want := range map[string]string{ // srun's, and then those of ranks 0 and 1
		"":                  "  |  |  ",
		"-o out-%J":         " /w/out-7.3 /w/out-7.3|  |  ",
		"-o %A_%a_%3t -e 1": "  | /w/5_2_000 /dev/null| /w/5_2_001 ",
		"-i 0 -o none":      "  | /dev/null /dev/null|/dev/null /dev/null /dev/null",
		"-i /%N.%n -e %%t":  "  /w/%t|/n1.0  |/n1.0  ",
	} {
		p := &stepPlan{stepOptions: stepOf(t, "-D /w "+line), jobShare: jobOnThreeNodes()}
		p.id, p.used, p.ranks = 3, []int{1}, []int{2}
		p.names = map[string]string{"j": "7", "A": "5", "a": "2"}
		got := []string{p.ownFile(0) + " " + p.ownFile(1) + " " + p.ownFile(2)}
		for _, r := range p.launches(nil, "/dc")[0].Ranks {
			got = append(got, strings.Join(r.Files[:], " "))
		}
		if got := strings.Join(got, "|"); got != want {
			t.Errorf("srun %s: got %q, want %q", line, got, want)
		}
	}
}

func TestOutputComesInWholeLines(t *testing.T) {
	long := strings.Repeat("x", chunkBytes+1)
	for _, c := range []struct {
		output
		writes, want []string
	}{
		{output{}, []string{"a", "b\nc", "\nd\ne"}, []string{"ab\n", "c\nd\n", "e"}},
		{output{label: "1: "}, []string{"a\nb\nc"}, []string{"1: a\n1: b\n", "1: c\n"}},
		{output{label: "1: ", unbuffered: true}, []string{"a", "b\nc"}, []string{"1: a", "b\n1: c", "\n"}},
		{output{}, []string{long, "\n"}, []string{long, "\n"}},
	} {
		var got []string
		c.emit = func(data []byte) error { got = append(got, string(data)); return nil }
		for _, text := range c.writes {
			_, _ = c.Write([]byte(text))
		}
		if _ = c.finish(); !slices.Equal(got, c.want) {
			t.Errorf("%.20q: got %.20q, want %.20q", c.writes, got, c.want)
		}
	}
}

func TestOutputEndsThoughAnotherProcessHasThePipe(t *testing.T) {
	pipe, theirs, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()
	var got string
	o := &output{pipe: pipe, emit: func(data []byte) error { got += string(data); return nil }}
	fmt.Fprint(theirs, "last\nwords")
	o.end()
	if err := o.copy(); err != nil || got != "last\nwords" {
		t.Errorf("got %q, %v", got, err)
	}
}
