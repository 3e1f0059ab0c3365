package jobspec

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestNamedGPUsAreReserved(t *testing.T) {
	for keys, want := range map[string]string{
		"devices: [b.com/x=1, a.com/x=1]":         "devices: [a.com/x=1, b.com/x=1]",
		"devices: [a.com/gpu=0, a.com/gpu=GPU-b]": "gpu: 2; devices: [a.com/gpu=0, a.com/gpu=GPU-b]; distinct: true",
		"devices: [a.com/gpu=all]":                "gpu: all; devices: [a.com/gpu=all]",
		"devices: [a.com/gpu=all]\ngpu: 2":        "gpu: 2; devices: [a.com/gpu=all]",
		"devices: [/dev/fuse]":                    "such as vendor.com/class=name",
		"devices: [a.com/x=1, a.com/x=1]":         "given twice",
		"gpu: all\npreemptible: true":             "cannot be borrowed",
	} {
		sub, err := Read([]byte("command: x\n"+keys), nil)
		got := fmt.Sprint(err)
		if err == nil {
			got = strings.ReplaceAll(string(sub.Text), `"`, "")
			if sub.CheckFormat015(func() error { return dc.Unsupported }) == nil {
				t.Errorf("%s: release 0.14 would get it", keys)
			}
		}
		for part := range strings.SplitSeq(want, "; ") {
			if !strings.Contains(got, part) {
				t.Errorf("%s: %q is missing in %s", keys, part, got)
			}
		}
	}
}
