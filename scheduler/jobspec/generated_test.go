package jobspec

import (
	"slices"
	"strings"
	"testing"
)

func TestLaterLinesOverrideDefaults(t *testing.T) {
	checkMeanings(t, []meaning{
		{"#dc cpu=1 memory=1G\n#dc cpu=2", "cpu: 2; memory: 1G", "line 3: cpu replaces the value in line 2"},
		{"#dc --mem=1G\n#dc memory=2G", "memory: 2G", "memory replaces"},
		{"#dc env=A=1\n#dc env=A=2", "", "env.A replaces"},
		{"#dc count=1\n#dc array=0-2", "count: 3", "array makes it 3"},
		{"#dc parallel=1\n#dc array=0-2%2", "count: 3; parallel: 2", "array makes it 2"},
	})
}

func TestScriptsForBothSchedulersFollowTheirDcLines(t *testing.T) {
	checkMeanings(t, []meaning{
		{"#SBATCH --ntasks=4\n#dc count=4", "count: 4", "line 3 sets count"},
		{"#SBATCH --ntasks-per-node=8 -c 2\n#dc count=4", "count: 4; cpu: 2", "line 3 sets count"},
		{"#SBATCH --nodes=3\n#dc count=3", "count: 3", "line 3 sets count"},
		{"#SBATCH --ntasks=2\n#dc array=0-2", "count: 3; cpu: 2", "runs once"},
		{"#SBATCH --mem=$MEM\n#dc memory=1G", "memory: 1G", "line 3 sets memory"},
		{"#SBATCH --mem-per-cpu=0\n#dc memory=1G", "memory: 1G", "line 3 sets memory"},
		{"#SBATCH -c {threads}\n#dc cpu=2", "cpu: 2", "line 3 sets cpu"},
		{"#SBATCH --gres=gpu:$N:x\n#dc gpu=0", "", "line 3 sets gpu"},
		{"#SBATCH --time=\n#dc time=1h", "time: 1h0m0s", "line 3 sets time"},
		{"#SBATCH -d afterok:1?afterok:2\n#dc after=a", `after: ["a:succeeded"]`, "line 3 sets after"},
		{"#SBATCH -w gpu01\n#dc constraints=rack==r1", `constraints: ["rack == r1"]`, "line 3 sets constraints"},
	})
	// Such a script sizes its threads by this variable, or by a default of its own.
	env := read(t, shebang+"#SBATCH -c 32\n#dc cpu=2").Spec.Env
	if got := env["SLURM_CPUS_PER_TASK"]; got != "2" {
		t.Errorf("SLURM_CPUS_PER_TASK is %q for a task with 2 cores", got)
	}
}

func TestYAMLFromTemplatesAndSerializers(t *testing.T) {
	for _, tt := range []struct{ text, same, warning string }{
		{"command: [ffmpeg, -f, null, '-']", "command: [ffmpeg, -f, 'null', '-']", `the text "null"`},
		{"command:\n- echo\n-\n", "command: [echo, '']", `the text ""`},
		{"command: [a]\nenv: {A: NULL}", "command: [a]\nenv: {A: 'NULL'}", "env.A"},
		{"command: [a]\nenv: {NULL: 1}", "command: [a]\nenv: {'NULL': 1}", ""},
		{"command: [a]\nenv:\n- A=1\n- A=2", "command: [a]\nenv: {A: 2}", "env.A replaces"},
		{"command: !!python/tuple\n- a\n- b", "command: [a, b]", ""},
		{"count: 1\ncommand: [a]\narray: 1-3", "command: [a]\narray: 1-3", "array makes it 3"},
		{"command: [a]\nname:\nspread: ~\nports: null", "command: [a]", ""},
		{`{"command": ["a"], "name": null, "spread": null, "ports": null}`, "command: [a]", ""},
	} {
		got, err := Read([]byte(tt.text), nil)
		if err != nil {
			t.Errorf("%q: %v", tt.text, err)
			continue
		}
		if want := read(t, tt.same); !slices.Equal(got.Text, want.Text) {
			t.Errorf("%q: got %q, want %q", tt.text, got.Text, want.Text)
		}
		all := strings.Join(got.Warnings, "")
		if len(got.Warnings) != min(1, len(tt.warning)) || !strings.Contains(all, tt.warning) {
			t.Errorf("%q: got the warnings %q, want %q", tt.text, got.Warnings, tt.warning)
		}
	}
}
