package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func TestOOMInASpec(t *testing.T) {
	shut := func() error { return dc.Unsupported }
	for text, want := range map[string]struct{ fails, gated bool }{
		"command: [a]":              {false, false},
		"command: [a]\noom: report": {false, false}, // the canonical form leaves it out
		"command: [a]\noom: fail":   {true, true},
		"command: [a]\ntype: each":  {true, false},
		shebang + "#dc oom=report":  {false, true},
		shebang + "#dc oom=fail":    {true, true},
		"type: mapreduce\ninput: [/dc/data/in]\nmap: cat\noutput: /dc/data/out": {true, false},

		"{type: mapreduce, input: /dc/data/in, map: cat, output: /dc/data/out, end-lines: true}": {true, true},
	} {
		sub := read(t, text)
		if got := sub.Spec.FailsOnOOM(); got != want.fails {
			t.Errorf("%q fails on an OOM kill: %v", text, got)
		}
		err := sub.CheckFormat013(shut)
		if errors.Is(err, dc.Unsupported) != want.gated || sub.CheckFormat013(nil) != nil {
			t.Errorf("%q during an upgrade: %v", text, err)
		}
	}
	for directives, says := range map[string]string{
		"oom=kill":             "neither report nor fail",
		"oom=report type=each": "always fail",
	} {
		if _, err := Parse([]byte(shebang + "#dc " + directives)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", directives, err, says)
		}
	}
}

func TestASizeThatRelease012CannotReadIsNotStoredDuringAnUpgrade(t *testing.T) {
	shut := dc.Gate(func() error { return dc.Unsupported })
	for text, gated := range map[string]bool{
		shebang + "#dc memory=1073741824B":            true,
		shebang + "#SBATCH --mem-per-cpu=1073741824b": true,
		shebang + "#dc memory=1GiB time=1d12h":        false,
		"command: [a]\nmemory: 1073741824 B":          false, // the canonical form has 1G
	} {
		sub := read(t, text)
		if got := sub.Spec.Need[work.Memory]; got != 1024 {
			t.Errorf("%q asks for %d MiB", text, got)
		}
		if err := sub.CheckFormat013(shut); errors.Is(err, dc.Unsupported) != gated || sub.CheckFormat013(nil) != nil {
			t.Errorf("%q during an upgrade: %v", text, err)
		}
	}
}
