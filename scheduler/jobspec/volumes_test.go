package jobspec

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

const volumesYAML = `command: [a]
volumes:
  /var/db/: {source: /dc/data//vol/db-$DC_INDEX, exclusive: True}
  /etc/app: {source: "/dc/data/${DC_JOB}.conf", read-only: true}
  /cache: {local: cache}
`

func TestVolumesInASpec(t *testing.T) {
	want := []Volume{
		{Target: "/cache", Local: "cache"},
		{Target: "/etc/app", Source: "/dc/data/${DC_JOB}.conf", ReadOnly: true},
		{Target: "/var/db", Source: "/dc/data/vol/db-$DC_INDEX", Exclusive: true},
	}
	for _, text := range []string{
		volumesYAML,
		shebang + "#dc volumes=/var/db=/dc/data/vol/db-$DC_INDEX:exclusive,/cache=local:cache\n" +
			"#dc volumes=/etc/app=/dc/data/${DC_JOB}.conf:ro",
	} {
		for range 2 { // the second time in the canonical form
			s, err := Parse([]byte(text))
			if err != nil {
				t.Fatalf("%q: %v", text, err)
			}
			if diff := cmp.Diff(s.Volumes, want); diff != "" {
				t.Errorf("%q: %s", text, diff)
			}
			text = string(s.YAML())
		}
	}
	if got := want[2].SourceFor(map[string]string{"DC_INDEX": "7"}); got != "/dc/data/vol/db-7" {
		t.Errorf("the source of index 7 is %s", got)
	}
}

func TestBadVolumesAreRefusedWithTheReason(t *testing.T) {
	var many []string
	for i := range MaxVolumes + 1 {
		many = append(many, fmt.Sprintf("/v%d: /dc/data/v", i))
	}
	for volumes, says := range map[string]string{
		"{v: {source: /dc/data/v}}":                                    "absolute",
		"{/: {source: /dc/data/v}}":                                    "root directory",
		"{/proc/x: {source: /dc/data/v}}":                              "overlaps /proc",
		"{//dev: {source: /dc/data/v}}":                                "overlaps /dev",
		"{/dc/data/x: {source: /dc/data/v}}":                           "overlaps /dc",
		"{/run: {source: /dc/data/v}}":                                 "overlaps /run/secrets",
		"{/a/../b: {source: /dc/data/v}}":                              "..",
		"{/v: /dc/data/a, /v/w: /dc/data/b}":                           "overlap",
		"{/v: /dc/data/a, /v/: /dc/data/b}":                            "overlap",
		"{/v: {source: /etc}}":                                         "not below /dc/data/",
		"{/v: {source: /dc/data}}":                                     "not below /dc/data/",
		"{/v: {source: /dc/data/../kv}}":                               "not below /dc/data/",
		"{/v: {source: /dc/data/$HOME}}":                               `unknown variable "$HOME"`,
		"{/v: {source: /dc/data/$DC_INDEXa}}":                          "unknown variable",
		`{/v: {source: "/dc/data/a\0"}}`:                               "control character",
		"{/v: {source: /dc/data/v, local: v}}":                         "not both",
		"{/v: {read-only: true}}":                                      "needs source or local",
		"{/v: {local: a/b}}":                                           "lowercase",
		"{/v: {local: a, exclusive: true}}":                            "exclusive is for a source",
		"{/v: {source: /dc/data/v, exclusive: true, read-only: true}}": "leave out read-only",
		"{/v: {source: /dc/data/v, exclusiv: true}}":                   `did you mean "exclusive"`,
		"{/v: {source: /dc/data/v, exclusive: maybe}}":                 "neither true nor false",
		"{/v: {source: /dc/data/v, exclusive: null}}":                  "single value",
		"{/v: {source: /dc/data/v, source: /dc/data/w}}":               "twice",
		"{/v: /dc/data/v}\nmounts: {/dc/data/v: ro}":                   "read-only in them",
		"{/v: /dc/data/vw}\nmounts: {/dc/data/v: rw}":                  "outside the job's mounts",
		"{/v: null}":                         "want a mapping",
		"[/v=/dc/data/v:rw]":                 "neither read-only nor exclusive",
		"{/v: /dc/data/v}\nhost: true":       "need a sandbox",
		"{" + strings.Join(many, ", ") + "}": "MaxVolumes",
	} {
		_, err := Parse([]byte("command: [a]\nvolumes: " + volumes))
		if err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(err.Error(), ": volumes") {
			t.Errorf("%s: got %v, want %q", volumes, err, says)
		}
	}
}

func TestVolumesWaitForTheUpgrade(t *testing.T) {
	sub := read(t, "command: [a]\nvolumes: {/v: /dc/data/v}")
	err := sub.CheckFormat013(func() error { return dc.Unsupported })
	if !errors.Is(err, dc.Unsupported) || !strings.Contains(err.Error(), "line 2: volumes") {
		t.Errorf("got %v", err)
	}
}
