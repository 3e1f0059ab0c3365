package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestKeysForContainers(t *testing.T) {
	meanings := []meaning{
		{"#dc memory-limit=none", "memory-limit: none", ""},
		{"#dc memory-limit=1G", "memory-limit: 1G", ""},
		{"#dc cpu-limit=500m", "cpu-limit: 0.5", ""},
		{"#dc expand=false", "expand: false", ""},
		{"#dc env=discovery.type=single", "", ""},
		{"#dc secrets=a,password=shop-password", `secrets: [a, "password=shop-password"]`, ""},
	}
	checkMeanings(t, meanings)
	for _, m := range append(meanings, meaning{head: "#dc type=service restart.on=never"}) {
		sub := read(t, shebang+m.head)
		if err := sub.CheckFormat013(func() error { return dc.Unsupported }); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%s during an upgrade: %v", m.head, err)
		}
	}
	for directives, says := range map[string]string{
		"memory=1G memory-limit=512M":            "below the 1G",
		"cpu-limit=1m":                           "less than",
		"restart.on=never":                       "only for the type service",
		"type=service restart.on=sometimes":      "not exit, failure or never",
		"type=service together restart.on=never": "together",
		"secrets=a=b,a=c":                        "given twice",
		"secrets=a,a=c":                          "given twice",
		"secrets=../a=b":                         "invalid secret name",
	} {
		if _, err := Parse([]byte(shebang + "#dc " + directives)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", directives, err, says)
		}
	}
}

func TestTheKeysOfRelease015WaitForItsGate(t *testing.T) {
	for text, refused := range map[string]bool{
		"{command: a, requeue: true}":  false,
		"{command: a, requeue: false}": true,
		"{command: a, volumes: {/v: {source: /dc/data/v, inode: 18446744073709551615}}}":      true,
		"{type: mapreduce, map: a, input: /dc/data/i, output: /dc/data/o, keep-packed: true}": true,
	} {
		if err := read(t, text).CheckFormat015(func() error { return dc.Unsupported }); (err != nil) != refused {
			t.Errorf("%s during an upgrade: %v", text, err)
		}
	}
	for text, says := range map[string]string{
		"{command: a, type: service, requeue: false}":                 "only for the types batch",
		"{command: a, volumes: {/v: {local: v, inode: 5}}}":           "inode is for a source",
		"{command: a, volumes: {/v: {source: /dc/data/v, inode: 0}}}": "not a number",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", text, err, says)
		}
	}
}
