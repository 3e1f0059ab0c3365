package jobspec

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const shebang = "#!/bin/sh\n"

func read(t *testing.T, text string) *Submission {
	t.Helper()
	sub, err := Read([]byte(text), nil)
	if err != nil {
		t.Fatalf("%q: %v", text, err)
	}
	return sub
}

// settings gives the canonical form of a spec on one line, without its program, its variables and the defaults.
func settings(s *Spec) string {
	bare := *s
	bare.Script, bare.Command, bare.Env, bare.Slurm = "", nil, nil, false
	usual := strings.Split(string(defaults().YAML()), "\n")
	lines := strings.Split(string(bare.YAML()), "\n")
	return strings.Join(slices.DeleteFunc(lines, func(l string) bool { return slices.Contains(usual, l) }), "; ")
}

// A meaning is the head of a script, its settings, and a part of its only warning.
type meaning struct{ head, want, warning string }

func checkMeanings(t *testing.T, tests []meaning) {
	t.Helper()
	for _, tt := range tests {
		sub := read(t, shebang+tt.head+"\ntrue\n")
		if got := settings(sub.Spec); got != tt.want {
			t.Errorf("%q: got %q, want %q", tt.head, got, tt.want)
		}
		all := strings.Join(sub.Warnings, "")
		if len(sub.Warnings) != min(1, len(tt.warning)) || !strings.Contains(all, tt.warning) {
			t.Errorf("%q: got the warnings %q, want %q", tt.head, sub.Warnings, tt.warning)
		}
		kept, err := ParseKept(sub.Text, sub.Sbatch)
		if diff := cmp.Diff(kept, sub.Spec); err != nil || diff != "" {
			t.Errorf("%q means something else once it is kept: %v %s", tt.head, err, diff)
		}
		if diff := cmp.Diff(read(t, string(sub.Spec.YAML())).Spec, sub.Spec); diff != "" {
			t.Errorf("%q means something else in canonical form: %s", tt.head, diff)
		}
	}
}

func TestSpellingsOfOtherSchedulers(t *testing.T) {
	checkMeanings(t, []meaning{
		{"#dc --time=240", "time: 4h0m0s", ""},
		{"#dc --time 10:30", "time: 10m30s", ""},
		{"#dc --time=1:2:3", "time: 1h2m3s", ""},
		{"#dc -t 2-12", "time: 60h0m0s", ""},
		{"#dc --time=1-02:30", "time: 26h30m0s", ""},
		{"#dc time=1-00:00:09", "time: 24h0m9s", ""},
		{"#dc --time=UNLIMITED", "", ""},
		{"#dc --time=0", "", ""},
		{"#dc time=240", "time: 4h0m0s", "read as minutes"},
		{"#dc time=10:00", "time: 10m0s", "minutes and seconds"},
		{"#dc time=1d12h", "time: 36h0m0s", ""},
		{"#dc time=0.5w", "time: 84h0m0s", ""},
		{"#dc cpu=250m", "cpu: 0.25", ""},
		{"#dc cpu=1.5", "cpu: 1.5", ""},
		{"#dc --mem=4000", "memory: 4000M", ""},
		{"#dc memory=512", "memory: 512M", "read as megabytes"},
		{"#dc memory=512Mi disk=1.5Gi", "memory: 512M; disk: 1536M", ""},
		{"#dc memory=1e9", "memory: 954M", ""},
		{"#dc memory=134217728", "memory: 128M", ""},
		{"#dc memory=500m", "memory: 500M", ""},
		{"#dc --mem-per-cpu=1G cpu=2", "cpu: 2; memory: 2G", ""},
		{"#dc --array=1,3,5", `count: 3; array: "1-5:2"`, ""},
		{"#dc --array=9,0-3,2,20-40:10%2", `count: 8; array: "0-3,9,20,30,40"; parallel: 2`, ""},
		{"#dc --array=7", `array: "7-7:1"`, ""},
		{"#dc array=7", `array: "7-7:1"`, "one task"},
		{"#dc after=afterok:a:b,c:failed", `after: ["a:succeeded", "b:succeeded", "c:failed"]`, ""},
		{"#dc schedule='@every 0s'", `type: cron; schedule: "@every 0s"`, "one second"},
		{"#dc schedule='0 0 */2 * 1'", `type: cron; schedule: "0 0 */2 * 1"`, "or the weekday"},
		{"#dc --ntasks=3", "count: 3", ""},
		{"#dc cpu=2 cpu=2", "cpu: 2", ""},
	})
}

func TestSbatchLines(t *testing.T) {
	checkMeanings(t, []meaning{
		{"#SBATCH --job-name=fit --array=1-4%2", `name: fit; count: 4; array: "1-4:1"; parallel: 2`, ""},
		{"#SBATCH -J fit -t30 -c 2 --mem 2000", "name: fit; cpu: 2; memory: 2000M; time: 30m0s", ""},
		{"#SBATCH --time=5:00   # don't ask for more", "time: 5m0s", ""},
		{"#SBATCH\t--mem=1gb#enough", "memory: 1G", ""},
		{"#SBATCH --mem=2000000", "memory: 2000000M", ""},
		{"  \n  # note\n#SBATCH --cpus-per=3", "cpu: 3", ""},
		{"#SBATCH --mem-per-cpu=100\n#SBATCH -c4", "cpu: 4; memory: 400M", ""},
		{"#SBATCH -N 1 -n 1 --requeue --export=NONE", "cpu: 1", ""},
		{"#SBATCH --ntasks=4 -c 2", "cpu: 8", "runs once"},
		{"#SBATCH --nodes=2-4 --ntasks-per-node=3", "cpu: 3", "3 of its 6 tasks"},
		{"#SBATCH --gres=gpu:2 --mem-per-gpu=1G --tmp=100", "memory: 2G; disk: 100M; gpu: 2", ""},
		{"#SBATCH --gres=gpu", "gpu: 1", ""},
		{"#SBATCH -G a100:4", "gpu: 4", "type a100"},
		{"#SBATCH --gres=nvme:10", "", "nvme"},
		{"#SBATCH -d afterok:a:b,afterany:c", `after: ["a:succeeded", "b:succeeded", "c:ended"]`, ""},
		{"#SBATCH -d aftercorr:a", `after: ["a:succeeded"]`, "waits longer"},
		{"#SBATCH -d singleton", "", "singleton"},
		{"#SBATCH -w n[08-10],m -x n9", `constraints: ["node == n08|n09|n10|m", "node != n9"]`, ""},
		{
			"#SBATCH -o %x.out -D /dc/data/w --open-mode=append",
			`workdir: /dc/data/w; stdout: "/dc/data/w/%x.out"; stderr: "/dc/data/w/%x.out"; append: true`, "",
		},
		{
			"#SBATCH -o /dc/data/o -e /dev/null -i /dc/data/i",
			"stdin: /dc/data/i; stdout: /dc/data/o; stderr: /dev/null", "",
		},
		{"#SBATCH --output=slurm-%j.out", "", "read the job's log"},
		{"#SBATCH -D /dc/data/link -e ../log", "workdir: /dc/data/link; stderr: /dc/data/link/../log", ""},
		{"#SBATCH --chdir=/home/me", "", "--chdir /home/me is ignored"},
		{`#SBATCH --job-name="My Run #2"`, "name: my-run-2", "called my-run-2"},
		{"#SBATCH -J new", "name: job-new", "called job-new"},
		{"#SBATCH -p gpu --mem=1G", "memory: 1G", "line 2: #SBATCH -p gpu is ignored"},
		{"#SBATCH --exclusive --mem=1G", "memory: 1G", "--exclusive"},
		{"#SBATCH --time-min=5", "", "--time-min"},
		{"#SBATCH --mem=0", "", "give a size"},
		{"#SBATCH --export=ALL,A=1", "", "ALL is ignored"},
		{"#SBATCH –time=5", "", "not an option"},
		{"#SBATCH -t 1\n#SBATCH -t 2", "time: 2m0s", "given again"},
		{"#dc time=1h\n#SBATCH -t 5", "time: 1h0m0s", "line 2 sets time"},
		{"#SBATCH -a 1-9\n#dc count=2", "count: 2", "line 3 sets count"},
		{"#SBATCH -t 5\n#dc slurm=false", "time: 5m0s", ""},
		{"#SBATCH -t 5\nsrun ./a", "time: 5m0s", "no srun"},
		{"##SBATCH -t 5", "", ""},
	})
}

func TestMisplacedDirectivesAreNamed(t *testing.T) {
	checkMeanings(t, []meaning{
		{"set -e\n#dc count=2", "", "line 3: \"#dc count=2\" is ignored: #dc lines must come before line 2"},
		{" \n#dc count=2", "", "before line 2"},
		{"set -e\n#SBATCH -t 5", "", "after the first command"},
		{"  #dc count=2", "", "first column"},
		{"\t#SBATCH -t 5", "", "first column"},
		{"#DC count=2", "", "first column"},
		{"#Dc together", "", "first column"},
		{"# dc count=2", "", "first column"},
		{"#dc: count=2", "", "first column"},
		{"#dc\u00a0count=2", "", "first column"},
		{"#sbatch -t 5", "", "first column"},
		{"#SBATCH--time=5", "", "first column"},
		{"#PBS -l walltime=1:00:00", "", "only #dc and #SBATCH"},
		{"echo a\r", "", "CR LF"},
		{"# dc is the desk calculator\n#dcctl job run this\n# batch of ten", "", ""},
		{"cat > /dc/jobs/new <<END\n#!/bin/sh\n#dc count=2\ntrue\nEND", "", ""},
	})
	got := read(t, "#dc count=2\ncommand: [a]\n").Warnings
	if len(got) != 1 || !strings.Contains(got[0], "line 1") {
		t.Errorf("a directive in YAML: %q", got)
	}
	if got := read(t, shebang+strings.Repeat("#DC a=b\n", 1000)).Warnings; len(got) != MaxWarnings+1 {
		t.Errorf("%d warnings", len(got))
	}
}

func TestSlurmsVariablesAndPatterns(t *testing.T) {
	s := read(t, shebang+"#SBATCH -J Fit -a 2,5,11 -c 2 --mem=1G --export=A=b=c\n").Spec
	second := Instance{Attempt: &work.Attempt{Job: 7, Task: 1, Number: 1}, Job: "fit", Node: "n1", User: "ada"}
	env := s.SlurmEnv(second)
	maps.Copy(env, s.Env)
	for name, want := range map[string]string{
		"SLURM_ARRAY_TASK_ID": "5", "SLURM_ARRAY_TASK_MIN": "2", "SLURM_ARRAY_TASK_MAX": "11", "SLURM_JOB_NAME": "Fit",
		"SLURM_ARRAY_TASK_COUNT": "3", "SLURM_ARRAY_JOB_ID": "7", "SLURM_JOB_ID": "700001", "SLURM_CPUS_PER_TASK": "2",
		"SLURM_MEM_PER_NODE": "1024", "SLURM_NTASKS": "1", "SLURMD_NODENAME": "n1", "A": "b=c",
	} {
		if env[name] != want {
			t.Errorf("%s is %q, want %q", name, env[name], want)
		}
	}
	if got := s.Path("%x-%A_%3a-%j.%N.%u.100%%.%q", second); got != "Fit-7_005-700001.n1.ada.100%.%q" {
		t.Error(got)
	}
	first := Instance{Attempt: &work.Attempt{Job: 7}}
	for head, want := range map[string]string{"-t 1": "", "-a 0": "0"} {
		if got := read(t, shebang+"#SBATCH "+head).Spec.SlurmEnv(first)["SLURM_ARRAY_TASK_ID"]; got != want {
			t.Errorf("%s: SLURM_ARRAY_TASK_ID is %q, want %q", head, got, want)
		}
	}
}

func inUTF16(text string, high int) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		pair := [2]byte{byte(unit), byte(unit)}
		pair[high] = byte(unit >> 8)
		b = append(b, pair[:]...)
	}
	return string(b)
}

func TestSpecsSavedOnWindows(t *testing.T) {
	for _, clean := range []string{
		shebang + "#dc name=a\n\n#SBATCH -t 5\necho é😀\n",
		"name: a\nscript: |\n  #!/bin/sh\n  echo é\n",
		"{\n\t\"command\": [\"echo\", \"é\"]\n}\n",
	} {
		want, crlf := read(t, clean), strings.ReplaceAll(clean, "\n", "\r\n")
		for _, text := range []string{crlf, "\ufeff" + clean, "\ufeff" + crlf, inUTF16(crlf, 0), inUTF16(crlf, 1)} {
			if diff := cmp.Diff(read(t, text), want); diff != "" {
				t.Errorf("%q: %s", text, diff)
			}
		}
	}
	s := read(t, `{"script": "#!\/bin\/sh\r\necho \ud83d\ude00 \\/\r\n", "together": false}`).Spec
	if s.Script != shebang+"echo 😀 \\/\n" || s.Together {
		t.Errorf("%+v", s)
	}
	if latin1 := shebang + "# caf\xe9\necho \xe9\n"; string(read(t, latin1).Text) != latin1 {
		t.Error("the bytes of a script were changed")
	}
}

func TestNewSpecsAreReadStrictly(t *testing.T) {
	const yaml = "command: [a]\n"
	for text, want := range map[string]string{
		yaml + "schedule:":                     "schedule: null",
		yaml + "mounts: null":                  "mounts: null",
		yaml + "count: ~":                      "count: null",
		`{"env": {"A": null}}`:                 "env.A: null",
		yaml + "health:":                       "health: want a mapping",
		"command:":                             "command: null",
		`{"command": ["a", null]}`:             "command: null",
		`{"command": ["a"], "command": ["b"]}`: "command is given twice",
		`{"command": ["a\u0000"]}`:             "NUL",
		yaml + "env: {A: 1, A: 2}":             "env.A is given twice",
		yaml + "env: {A=B: c}":                 "holds a =",
		yaml + "memory: 1G\nmem: 2G":           "memory is given twice",
		yaml + "env:\n A: 1\n A: 2":            "env.A is given twice",
		yaml + "array: 1,2,9\ncount: 9":        "count differs",
		yaml + "name: !!binary YQ":             "!!binary",
		yaml + "name: &n a\nspread: *n":        "aliases",
		yaml + "env: {A: caf\xe9}":             `line 2, column 13: invalid UTF-8 in "env`,
		yaml + "env:\n\tA: b":                  `in "\tA: b"`,
		yaml + "count: 2.5":                    "not a whole number",
		yaml + "together: 1":                   "neither true nor false",
		yaml + "grace: 30":                     "not a duration",
		yaml + "stdout: out.txt":               "not in /dc/data",
		inUTF16(yaml, 1) + "x":                 "UTF-16",
		shebang + "#dc cpu=1 cpu=2":            "line 2, column 11: cpu is given twice",
		shebang + "#dc --mem=1G memory=2G":     "memory is given twice",
		shebang + "#dc env=A=caf\xe9":          `invalid UTF-8 after "env=A=caf"`,
		shebang + "#dc --partition=a":          "unknown key",
		shebang + "#dc schedule=@reboot":       "type system",
		shebang + "#SBATCH --time=soon":        "line 2, column 9: time",
		shebang + "#SBATCH --time":             "--time needs a value",
		shebang + "#SBATCH --mem=4Q":           "--mem",
		shebang + "#SBATCH -c 0":               "-c",
		shebang + "#SBATCH -a 1,,2":            "array",
		shebang + "#SBATCH -a 0-99999,100001":  "MaxJobTasks",
		shebang + "#SBATCH -w n[1-999999]":     "MaxItems",
		shebang + "#SBATCH -d afterok:a?b":     "one of several",
		shebang + "#SBATCH --test-only":        "job plan",
	} {
		if _, err := Read([]byte(text), nil); !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
	s := read(t, yaml+"name: 'null'\nenv: {A: , B: false}\nupdate: {rollback: False}\ncount: 3.0").Spec
	if s.Count != 3 {
		t.Errorf("count: 3.0 is %d", s.Count)
	}
	if s.Name != "null" || s.Update.Rollback || !maps.Equal(s.Env, map[string]string{"A": "", "B": "false"}) {
		t.Errorf("%+v", s)
	}
}

func TestKeptSpecsKeepTheirMeaning(t *testing.T) {
	for text, want := range map[string]string{
		shebang + "#SBATCH --array=1-4 --time=soon\n#dc cpu=1 cpu=2": "cpu: 2",
		"name: null\ncommand: [a]\nenv: {A: null}":                   `name: "null"`,
		shebang + "#dc count=9 array=0-2 --mem=2097152":              "count: 3; memory: 2M",
	} {
		if s, err := ParseKept([]byte(text), false); err != nil || settings(s) != want {
			t.Errorf("%q: got %+v, %v, want %s", text, s, err, want)
		}
	}
}

func TestOnlyWhatTheLastReleaseReadsIsKeptWhileItRuns(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "n2 runs 0.11") }
	for _, directive := range []string{
		"--time=240", "time=2d", "time=0", "grace=1:00", "cpu=500m", "--mem=4000", "memory=1e9", "array=1,3,5",
		"--cpu 1", "schedule='0 9 * * 7'", "after=afterok:a:b", "slurm", "workdir=/dc/data/a", "--mem-per-cpu=1G",
	} {
		if _, err := Read([]byte(shebang+"#dc "+directive), shut); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%s: got %v, want unsupported", directive, err)
		}
	}
	const respelled = "command: [a]\ncpu: 500m\ntime: 2d\narray: 1,3,5"
	for _, text := range []string{fullScript, fullYAML, respelled, "#!/bin/sh\r\n"} {
		if _, err := Read([]byte(text), shut); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	sub, err := Read([]byte(shebang+"#SBATCH -a 1-4\n"), shut)
	if err != nil || sub.Sbatch || sub.Spec.Count != 1 || len(sub.Warnings) != 1 {
		t.Errorf("got %+v, %v; want a warning in place of the array", sub, err)
	}
}

func TestSignalNames(t *testing.T) {
	for word, want := range map[string]int{
		"15": 15, "usr1": 10, "SIGQUIT": 3, "SIGRTMIN+3": 37, "RTMAX-1": 63,
		"0": 0, "65": 0, "RTMAX-40": 0, "SIGNOPE": 0,
	} {
		if got, ok := ParseSignal(word); ok != (want != 0) || ok && got != want {
			t.Errorf("%s: got %d, %t, want %d", word, got, ok, want)
		}
	}
}

func FuzzWhatIsAcceptedIsKeptWithItsMeaning(f *testing.F) {
	f.Add(shebang + "#SBATCH -J a -a 1,4,9%2 -t 1-2 --gres=gpu:x:1 -w n[1-2] -D /dc/data/a -o b -d afterok:b\n")
	f.Add("\ufeff#!/bin/sh\r\n#dc schedule='CRON_TZ=Africa/Cairo 0 0 * * 5-7' --mem 100\r\n")
	f.Add(inUTF16(`{"command": ["\ud83d\ude00"], "time": "2d"}`, 1))
	f.Fuzz(func(t *testing.T, text string) {
		sub, err := Read([]byte(text), nil)
		if err != nil {
			return
		}
		kept, err := ParseKept(sub.Text, sub.Sbatch)
		if diff := cmp.Diff(kept, sub.Spec); err != nil || diff != "" {
			t.Fatal(err, diff)
		}
	})
}
