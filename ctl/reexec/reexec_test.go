package reexec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckRefusesABinaryThatWouldNotStart(t *testing.T) {
	const daemon = `case $* in
		version) echo 'dcd 0.11.0 (abc)' ;;
		'run --dir d --help') ;;
		*) echo "flag provided but not defined: $2" >&2; exit 2 ;;
	esac`
	for _, c := range []struct {
		name, script, flag string
		version, refusal   string
	}{
		{name: "good", script: daemon, flag: "--dir", version: "0.11.0"},
		{name: "unknown flag", script: daemon, flag: "--web", refusal: "flag provided but not defined: --web"},
		{name: "crashes", script: "exit 3", refusal: "does not run: exit status 3"},
		{name: "another program", script: "echo hello", refusal: "is not dcd"},
		{name: "missing", refusal: "no such file"},
	} {
		p := Program{Path: filepath.Join(t.TempDir(), "dcd"), Args: []string{"dcd", "run", c.flag, "d"}}
		if c.script != "" {
			if err := os.WriteFile(p.Path, []byte("#!/bin/sh\n"+c.script), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		version, err := p.Check(t.Context())
		if version != c.version || (err != nil) != (c.refusal != "") ||
			err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %q, %v; want %q, %q", c.name, version, err, c.version, c.refusal)
		}
	}
}
