package jobspec

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

var update = flag.Bool("update", false, "write docs/job.schema.json")

const fullYAML = `
name: web
type: service
count: 3
command: ["/dc/data/bin/web", "-port", "$PORT_HTTP"]
image: /dc/data/images/web
cpu: 0.5
memory: 256M
disk: 1G
gpu: 0
ports: {http: 0}
env: {MODE: a b}
constraints: [arch == amd64, rack != r1]
spread: rack
priority: 70
preemptible: true
health: {http: /healthz, interval: 1s}
update: {parallel: 1, canary: 1, healthy: 3s, rollback: true}
restart: {attempts: 2, within: 10m, delay: 5s}
after: [build]
mounts: {/dc/data/web: ro, /dc/kv/sessions: rw}
`

const fullScript = `#!/bin/sh
#dc name=web type=service count=3 image=/dc/data/images/web cpu=0.5 memory=256M disk=1G ports=http=0 env='MODE=a b'
# a comment
#dc constraint='arch == amd64' constraint=rack!=r1 spread=rack priority=70 preemptible # why
#dc health.http=/healthz health.interval=1s update.canary=1 update.healthy=3s restart.attempts=2 restart.delay=5s
#dc after=build mounts=/dc/data/web=ro,/dc/kv/sessions=rw
true
#dc name=not-a-directive
`

func parse(t *testing.T, text string) *Spec {
	t.Helper()
	s, err := Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestBothFormsSayTheSame(t *testing.T) {
	want := defaults()
	want.Name, want.Kind, want.Count, want.Image = "web", work.Job_SERVICE, 3, "/dc/data/images/web"
	want.Need, want.Ports, want.Env = work.Amount{500, 256, 1024, 0, 1}, []Port{{"http", 0}}, map[string]string{"MODE": "a b"}
	want.Constraints, want.Spread, want.Priority, want.Preemptible = []Constraint{{"arch", "==", "amd64"}, {"rack", "!=", "r1"}}, "rack", 70, true
	want.Health.HTTP, want.Health.Interval, want.Update.Canary, want.Update.Healthy = "/healthz", time.Second, 1, 3*time.Second
	want.Restart.Attempts, want.Restart.Delay = 2, 5*time.Second
	want.After, want.Mounts = []Dependency{{Name: "build"}}, map[string]bool{"data/web": false, "kv/sessions": true}
	for _, text := range []string{fullYAML, fullScript} {
		got := parse(t, text)
		got.Script, got.Command = "", nil
		if diff := cmp.Diff(got, want); diff != "" {
			t.Error(diff)
		}
	}
}

func TestSlurmsHabits(t *testing.T) {
	s := parse(t, "#!/bin/sh\n#dc --job-name=x --array=10-20:5%2 --mem=1G --cpus-per-task=2 --time=01:30:00 --dependency=afterok:a\n")
	if s.Name != "x" || s.Count != 3 || s.Index(2) != 20 || s.Parallel != 2 || s.Need[work.Memory] != 1024 || s.Time != 90*time.Minute || s.After[0].Name != "a" {
		t.Errorf("%+v", s)
	}
}

func TestThePublishedSchemaAndManualHaveEveryKey(t *testing.T) {
	const path = "../../docs/job.schema.json"
	want, err := Schema()
	if *update {
		err = os.WriteFile(path, want, 0o644)
	}
	if got, _ := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is not what `make gen` makes: %v", path, err)
	}
	manual, _ := os.ReadFile("../../docs/man/dc-jobs.md")
	for _, k := range defaultKeys() {
		if !bytes.Contains(manual, []byte("`"+k.name+"`")) && !strings.HasPrefix(k.name, "live.") {
			t.Errorf("the manual lacks %s", k.name)
		}
	}
}

func TestRefusalsNameTheLineAndHelp(t *testing.T) {
	tests := []struct{ name, text, want string }{
		{"empty", " \n", "empty"},
		{"binary", "\x7fELF\x00", "NUL"},
		{"misspelt directive", "#!/bin/sh\n#dc nmae=x\n", `line 2, column 5: unknown key "nmae"; did you mean "name"?`},
		{"misspelt key", "command: [a]\nmemroy: 1G\n", `line 2, column 1: unknown key "memroy"; did you mean "memory"?`},
		{"far off", "command: [a]\nxyzzyplugh: 1\n", "known are"},
		{"in a section", "command: [a]\nupdate: {canery: 1}\n", `did you mean "update.canary"?`},
		{"check without port", "command: [a]\nhealth: {http: /}\n", "add ports: {http: 0}"},
		{"image elsewhere", "image: /dc/data/../../etc\n", "is not in /dc/data/"},
		{"after itself", "name: a\ncommand: [a]\nafter: [a]\n", "cycle"},
		{"never", "command: [a]\nschedule: 0 0 30 2 *\n", "never matches"},
		{"long grace", "command: [a]\ngrace: 1h\n", "MaxGrace"},
		{"no value", "#!/bin/sh\n\n#dc name\n", "line 3, column 5: \"name\" is not KEY=VALUE"},
		{"bad number", "command: [a]\ncount: many\n", "line 2, column 8: count: \"many\" is not a whole number"},
		{"too many tasks", "#!/bin/sh\n#dc count=100001\n", "100000"},
		{"bad array", "#!/bin/sh\n#dc array=5-1\n", "array"},
		{"bad cpu", "#!/bin/sh\n#dc cpu=lots\n", "cores"},
		{"bad memory", "#!/bin/sh\n#dc memory=64Q\n", "column 5: memory"},
		{"bad time", "#!/bin/sh\n#dc time=soon\n", "duration"},
		{"bad constraint", "command: [a]\nconstraints: [rack]\n", "LABEL == VALUE"},
		{"bad name", "#!/bin/sh\n#dc name=Hello/World\n", "lowercase letters"},
		{"taken name", "#!/bin/sh\n#dc name=new\n", "taken"},
		{"bad type", "#!/bin/sh\n#dc type=cron\n", "needs a schedule"},
		{"nothing to run", "name: x\n", "neither a command nor a script"},
		{"twice", "command: [a]\ncount: 1\ncount: 2\n", "line 3, column 1: count is given twice"},
		{"not a mapping", "- a\n- b\n", "KEY: VALUE"},
		{"broken yaml", "command: [a\n", "line 1, column 11: did not find"},
		{"stray colon", "name: a\ncommand: echo é: b\ncount: 1\n", "line 2, column 16: mapping values"},
		{"two documents", "command: [a]\n---\ncommand: [b]\n", "second document"},
		{"open quote", "#!/bin/sh\n#dc env='A=b\n", "not closed"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse([]byte(tt.text))
			if !errors.Is(err, dc.Invalid) {
				t.Fatalf("got %v, want invalid", err)
			}
			if !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %q, want %q in it", err, tt.want)
			}
		})
	}
	if _, err := Parse([]byte("#!/bin/sh\n" + strings.Repeat("#", dc.MaxSpecBytes))); !errors.Is(err, dc.TooLarge) {
		t.Errorf("a huge spec: %v", err)
	}
}

func FuzzParseNeverPanicsAndCanonicalParses(f *testing.F) {
	f.Add("#!/bin/sh\n#dc name=a count=2\n")
	f.Add("command: [a]\nenv: {A: b}\n")
	f.Add(fullYAML)
	f.Add(volumesYAML)
	f.Add(programsYAML)
	f.Add(fullScript)
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse([]byte(text))
		if err != nil || !utf8.ValidString(text) { // such a script is kept as it is; YAML has no way to say it
			return
		}
		again, err := Parse(s.YAML())
		if err != nil {
			t.Fatalf("canonical form of %q: %v\n%s", text, err, s.YAML())
		}
		if diff := cmp.Diff(again, s); diff != "" {
			t.Fatal(diff)
		}
	})
}
