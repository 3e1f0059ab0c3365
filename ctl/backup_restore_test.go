package ctl

import (
	"path/filepath"
	"testing"
)

func FuzzParseRestoreRequest(f *testing.F) {
	f.Add("/dc/data/a/b", "/tmp/b")
	f.Add("/mnt/dc/kv/users", "")
	f.Add("/dc/topics/t", "/mnt/dc/topics/../kv/t")
	f.Fuzz(func(t *testing.T, from, to string) {
		if to != "" {
			to = filepath.Join("/", to)
		}
		r, err := parseRestoreRequest("/mnt/dc", filepath.Join("/", from), to)
		if err == nil && r.tree != "data" && filepath.Dir(r.to) != "/mnt/dc/"+r.tree {
			t.Errorf("%q would be restored as %q", from, r.to)
		}
	})
}
