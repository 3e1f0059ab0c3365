package jobspec

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestLinesThatCannotBeginASpec(t *testing.T) {
	for text, want := range map[string]bool{
		"echo hello":                       true,
		"cmd: echo hello":                  true,
		`{"name":"x","cmd":"echo hello"}`:  true,
		"{name: x}":                        true,
		"- a":                              true,
		"command: a\ncount: many":          true,
		"command: a\nmemory: lots":         true,
		"memory: 1X\ncommand: a":           true,
		"command: a\ncommand: b":           true,
		"command: echo a: b":               true,
		"health:\n  htp: /":                true,
		"ports: [a b]":                     true,
		"name: a\n\tcommand: b":            true,
		"#!/bin/sh\n#dc replicas=2":        true,
		"\ufeff#!/bin/sh\r\n#dc cpu=a\r":   true,
		"a\x00":                            true,
		"":                                 false,
		"# a comment\n---":                 false,
		"name: x":                          false,
		"command:":                         false,
		"command: 'a":                      false,
		"schedule: 0 0":                    false,
		"health:":                          false,
		"{\n\"command\": \"a\\/b\",":       false,
		"#!/bin/sh\n#SBATCH --mem=$MEMORY": false,
	} {
		if got := AlwaysRefused([]byte(text + "\n")); got != want {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	}
}

// checkBeginnings fails if a spec is accepted although some of its first lines are always refused.
func checkBeginnings(t interface{ Fatalf(string, ...any) }, text string) {
	_, err := Read([]byte(text), nil)
	begin := ""
	for line := range strings.Lines(text) {
		if begin += line; strings.HasSuffix(line, "\n") && AlwaysRefused([]byte(begin)) && err == nil {
			t.Fatalf("%q is accepted, but its beginning %q is refused", text, begin)
		}
	}
}

// specParts are valid in most combinations, and many go on in a further line.
var specParts = []string{
	"name: x", "name:\n  y", "count: 2", "count:\n\n  3", "memory: 512M", "time:\n  unlimited", "poll: false",
	"type: cron\nschedule: 0 0\n  * * *", "env:\n  A: b\n  C: 'd\n    e'", "env: {A: b,\n  C: d}", "args:\n- a\n- b",
	"ports:\n  - http\nmetrics:\n  path: /m\n  port: http", "mem: 1G", "? cpu\n: 2", "? >-\n  retries\n: 1",
	"workdir: \"/dc/\\\n  data\"", "restart:\n  delay: 1s\n  on:\n    never\ntype: service", "priority: !!int\n  3",
	"spread:", "grace: >-\n  3s", "# a comment", "",
}

func TestNoBeginningOfAValidSpecIsRefused(t *testing.T) {
	commands := []string{"command: a", "command: a\n  b", "command: [a,\n  null]", "script: |\n  #!/bin/sh\n  a: b"}
	rapid.Check(t, func(t *rapid.T) {
		parts := rapid.SliceOfNDistinct(rapid.SampledFrom(specParts), 0, 4, rapid.ID).Draw(t, "parts")
		parts = append(parts, rapid.SampledFrom(commands).Draw(t, "command"))
		text := rapid.SampledFrom([]string{"", "\ufeff", "---\n", "%YAML 1.1\n---\n", "!!map\n"}).Draw(t, "head") +
			strings.Join(rapid.Permutation(parts).Draw(t, "order"), "\n") + "\n"
		checkBeginnings(t, text)
		checkBeginnings(t, strings.ReplaceAll(text, "\n", "\r\n"))
	})
}

func FuzzAlwaysRefused(f *testing.F) {
	for _, part := range specParts {
		f.Add(part + "\ncommand: a\n")
	}
	f.Add("{\n\t\"command\": [\"a\\/b\",\n\"\\ud83d\\ude00\"]\n}\n")
	f.Add("{\"command\": [null]}\n# no longer JSON\n")
	f.Add("#!/bin/sh\n#SBATCH --mem=$MEM\n#dc memory=1G\n#dc cpu=1\n#dc cpu=2\ntrue\n")
	f.Fuzz(func(t *testing.T, text string) {
		if !strings.HasPrefix(text, "\xff") && !strings.HasPrefix(text, "\xfe") { // UTF-16
			checkBeginnings(t, text)
		}
	})
}
