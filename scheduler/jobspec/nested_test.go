package jobspec

import (
	"strings"
	"testing"
)

func TestNestingWarningNamesTheProgram(t *testing.T) {
	for text, want := range map[string]string{
		"apptainer exec x.sif true":                          "apptainer",
		"#!/bin/sh\nsrun /opt/bin/singularity -q run x.sif":  "singularity",
		"sh -c 'unshare -Ur id'":                             "unshare",
		"x=$(podman run alpine date)":                        "podman",
		"# apptainer exec x.sif true":                        "",
		"apptainer pull x.sif docker://x":                    "",
		"snakemake --apptainer-prefix x --use-singularity r": "",
		"./my-podman run":                                    "",
	} {
		if got, _, _ := strings.Cut(NestingWarning(text), " "); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
