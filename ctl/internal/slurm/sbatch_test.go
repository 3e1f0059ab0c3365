package slurm

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

func batchEnv(script string, environ ...string) *Env {
	return &Env{
		Stdin: strings.NewReader(script), Stdout: io.Discard, Stderr: &bytes.Buffer{}, Environ: environ,
		Mount: func() (string, error) { return "/mnt/dc", nil }, command: "sbatch",
	}
}

var threeNodes = []node{
	{name: "a", labels: map[string]string{"node": "a"}, capacity: work.Amount{work.CPU: 4000, work.Memory: 8192}},
	{name: "b", labels: map[string]string{"node": "b"}, capacity: work.Amount{work.CPU: 4000, work.Memory: 8192}},
	{
		name: "c", labels: map[string]string{"node": "c", "a100": "true"},
		capacity: work.Amount{work.CPU: 8000, work.Memory: 8192, work.GPU: 2},
	},
}

// specOf returns the spec that sbatch would submit to threeNodes.
func specOf(t *testing.T, e *Env, args ...string) (*jobspec.Spec, error) {
	b, err := e.readBatch(append([]string{"-D", "/mnt/dc/data/w"}, args...))
	if err != nil {
		return nil, err
	}
	a, err := e.allocate(&b.request, threeNodes)
	if err != nil {
		return nil, err
	}
	b.dependency = "" // that needs a cluster
	text, err := e.translate(t.Context(), &b.request, a)
	if err != nil {
		return nil, err
	}
	accepted, err := jobspec.Read(withMemory(text, a.need[work.Memory], a.unlimited), nil)
	if err != nil {
		return nil, err
	}
	return jobspec.Parse(accepted.Text)
}

func TestOptionsBecomeResources(t *testing.T) {
	for options, want := range map[string]string{
		"":                            "[1] 1 cores, 256M unlimited, 0 GPUs",
		"-n 8":                        "[8] 8 cores, 2G unlimited, 0 GPUs",
		"-n 9":                        "[3 3 3] 3 cores, 768M unlimited, 0 GPUs",
		"-n8 -xc":                     "[4 4] 4 cores, 1G unlimited, 0 GPUs",
		"-N3 -n4 --mem=1G":            "[2 1 1] 2 cores, 1G, 0 GPUs",
		"-N2 --ntasks-per-node 2 -c2": "[2 2] 4 cores, 1G unlimited, 0 GPUs",
		"-n5 --ntasks-per-node=2":     "[2 2 1] 2 cores, 512M unlimited, 0 GPUs",
		"-N1-3 -n4 --mem-per-cpu=4G":  "[2 2] 2 cores, 8G, 0 GPUs",
		"-N3 -n2":                     "[1 1] 1 cores, 256M unlimited, 0 GPUs",
		"-w a,b":                      "[1 1] 1 cores, 256M unlimited, 0 GPUs",
		"--exclusive --mem=0":         "[1] 8 cores, 256M unlimited, 0 GPUs",
		"--gres=gpu:a100:2":           "[1] 1 cores, 256M unlimited, 2 GPUs",
		"-G2 --mem-per-g=100":         "[1] 1 cores, 200M, 2 GPUs",
		"--gres=gpu:h100":             "Requested node configuration is not available",
		"-N1 -n9":                     "Requested node configuration is not available",
		"-N1 -n4 --ntasks-per-node=2": "4 tasks do not fit",
		"--gres=gpu:1,fpga:1":         "the only resource is gpu",
		"--me=1":                      "ambiguous",
		"-C a|b":                      "only names of labels",
		"--signal B:USR2@30 -n2":      "[2] 2 cores, 512M unlimited, 0 GPUs",
		"--signal=NOSUCH@5":           "is not [B:]SIGNAL",
	} {
		s, err := specOf(t, batchEnv("#!/bin/sh\n"), strings.Fields(options)...)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%v %s cores, %s%s, %d GPUs", s.Sbatch.Layout(), work.CPU.Format(s.Need[work.CPU]),
				work.Memory.Format(s.Need[work.Memory]), map[bool]string{true: " unlimited"}[s.ExceedsMemory()],
				s.Need[work.GPU])
		}
		if err == nil && got != want || !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", options, got, want)
		}
	}
}

func TestTheCommandLineOverridesVariablesAndThoseTheScript(t *testing.T) {
	e := batchEnv("#!/bin/sh\n#SBATCH -J script -A script --comment='a # b' -o o/%j\ntrue\n#SBATCH -t 5\n",
		"SBATCH_JOB_NAME=env", "SBATCH_ACCOUNT=env")
	s, err := specOf(t, e, "-Jline")
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprintf("%s|%s|%s|%s|%v", s.Sbatch.Name, s.Sbatch.Account, s.Sbatch.Comment, s.Stderr, s.Time)
	if want := "line|env|a # b|/dc/data/w/o/%j|0s"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAJobDoesNotInheritTheVariablesOfTheJobThatSubmitsIt(t *testing.T) {
	e := batchEnv("#!/bin/sh\n", "SLURM_JOB_ID=7", "SLURM_NTASKS=4", "PMI_FD=3", "DC_DIR=/x", "A=1")
	s, err := specOf(t, e, `--export=ALL,B="x,y"`)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"SLURM_JOB_ID": "", "SLURM_NTASKS": "", "PMI_FD": "", "DC_DIR": "", "A": "1", "B": `"x,y"`,
	} {
		if s.Env[name] != want {
			t.Errorf("%s is %q, want %q", name, s.Env[name], want)
		}
	}
}

// Whatever a user's text is, it reaches the job unchanged or is refused.
func FuzzTextStaysText(f *testing.F) {
	for _, seed := range []string{
		"a: b\n- c", "null", "\x7f\u0085\u2028\ufeff\U0001F600", `"\`, "\xe9", "#dc cpu=2", "", "\x00",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		e := batchEnv("", "A="+text)
		s, err := specOf(t, e, "--comment", text, "--wrap", "echo "+text)
		if !utf8.ValidString(text) || strings.Contains(text, "\x00") || len(text) > jobspec.MaxSbatchText {
			if err == nil {
				t.Fatal("it was accepted")
			}
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if s.Env["A"] != text || s.Sbatch.Comment != text || s.Script != "#!/bin/sh\necho "+text+"\n" {
			t.Errorf("got %q, %q and %q", s.Env["A"], s.Sbatch.Comment, s.Script)
		}
	})
}

func FuzzScriptsAndOptions(f *testing.F) {
	f.Add("#!/bin/sh\n#SBATCH -N2 -n 3 --mem=1G -d afterok:1:2,singleton\n", "-Hc2 --export=A,B=1 -w a")
	f.Fuzz(func(t *testing.T, script, options string) {
		words := slices.DeleteFunc(strings.Fields(options), func(w string) bool { return w[0] != '-' || len(w) < 3 })
		_, _, _ = parseDependencies(options)
		s, err := specOf(t, batchEnv(script), words...)
		if err == nil && slices.Min(s.Sbatch.Layout()) < 1 {
			t.Errorf("a node has no task: %v", s.Sbatch.Layout())
		}
	})
}
