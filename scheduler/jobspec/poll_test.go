package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestPollInEachFormOfASpec(t *testing.T) {
	for text, want := range map[string]struct{ noPoll, gated bool }{
		"command: [a]":                      {false, false},
		"command: [a]\npoll: true":          {false, false}, // the canonical form leaves it out
		"command: [a]\npoll: false":         {true, true},
		`{"command": ["a"], "poll": false}`: {true, true},
		shebang + "#dc poll=false":          {true, true},
		shebang + "#dc poll=true":           {false, true}, // a script is kept as it is
		shebang + "#dc poll=true host=true": {false, true},
	} {
		sub := read(t, text)
		kept, err := ParseKept(sub.Text, sub.Sbatch)
		if err != nil || kept.NoPoll != want.noPoll {
			t.Errorf("%q is kept as %q, with the error %v", text, sub.Text, err)
		}
		err = sub.CheckFormat016(func() error { return dc.Unsupported })
		if errors.Is(err, dc.Unsupported) != want.gated || sub.CheckFormat016(nil) != nil {
			t.Errorf("%q before the upgrade is finalized: %v", text, err)
		}
	}
}

func TestBadUsesOfPollAreRefusedWithTheReason(t *testing.T) {
	for text, says := range map[string]string{
		"poll: false\nhost: true": "dcd run --poll=false",
		"poll: never":             "poll",
		"pol: false":              "poll",
	} {
		if _, err := Read([]byte("command: [a]\n"+text), nil); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: got %v, want a refusal with %q", text, err, says)
		}
	}
}
