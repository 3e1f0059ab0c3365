package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestMetricsAndMountsOfNewTrees(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "n2 runs 0.11") }
	const yaml = "command: [a]\n"
	for _, tc := range []struct {
		text string
		gate dc.Gate
		want error
		says string
	}{
		{text: yaml + "ports: {http: 0, stats: 0}\nmetrics: stats", says: "metrics: stats"},
		{text: shebang + "#dc metrics=http ports=http=0", says: "metrics: http"},
		{
			text: yaml + "ports: {http: 0}\nmetrics: stats",
			want: dc.Invalid, says: "line 3, column 1: metrics needs its port",
		},
		{text: yaml + "max-failures: 2", gate: shut, want: dc.Unsupported, says: "max-failures=2"},
		{text: yaml + "max-failures: 2\ntype: service", want: dc.Invalid, says: "restarted when they fail"},
		{text: yaml + "ports: {http: 0}\nmetrics: 9100", want: dc.Invalid, says: "not the name of a port"},
		{text: yaml + "ports: {http: 0}\nmetrics: http", gate: shut, want: dc.Unsupported, says: "metrics=http"},
		{text: yaml + "mounts: {/dc/toy/a: ro}", says: "/dc/toy/a"},
		{text: yaml + "mounts: {/dc/toy/a: ro}", gate: shut, want: dc.Unsupported, says: "/dc/toy"},
		{text: yaml + "mounts: {/dc/kv/a: ro}", gate: shut, says: "/dc/kv/a"},
		{
			text: yaml + "mounts: {/dc/tyo/a: ro}",
			want: dc.Invalid, says: "line 2, column 1: mounts: /dc/tyo is not a tree",
		},
		{text: yaml + "mounts: {/dc/.dc: rw}", want: dc.Invalid, says: "expected a plain path"},
	} {
		sub, err := ReadWithTrees([]byte(tc.text), tc.gate, []string{"kv", "toy"})
		var got string
		if err != nil {
			got = err.Error()
		} else if kept, err := ParseKept(sub.Text, sub.Sbatch); err == nil {
			got = string(kept.YAML())
		}
		if !errors.Is(err, tc.want) || !strings.Contains(got, tc.says) {
			t.Errorf("%q: got %q, want %v with %q", tc.text, got, tc.want, tc.says)
		}
	}
	if _, err := Read([]byte(yaml+"mounts: {/dc/toy: ro}"), nil); !errors.Is(err, dc.Invalid) {
		t.Errorf("Read of an unknown tree: got %v, want invalid", err)
	}
}
