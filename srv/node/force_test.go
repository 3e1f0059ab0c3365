package node

import (
	"os"
	"path/filepath"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
)

func TestAReplicaStaysUnusableIfARecoveryEndsAfterSettingItsStateAside(t *testing.T) {
	const g = dc.GroupID(2)
	dir := t.TempDir()
	if _, err := Init(dir, "127.0.0.1:0", "first", ""); err != nil {
		t.Fatal(err)
	}
	s, err := OpenStopped(dir, func(string) storage.Machine { return nil })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	shard := filepath.Join(s.replicas.path(g), "shard")
	if err := os.MkdirAll(shard, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(shard, "CURRENT"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	unusable := func(when string) {
		t.Helper()
		if r, err := s.describe(t.Context(), g); err != nil || r.Damage == "" {
			t.Fatalf("%s: got %v, %v, want it described as damaged", when, r, err)
		}
	}
	unusable("at first")
	if err := s.setAside(g); err != nil {
		t.Fatal(err)
	}
	unusable("in the next run")
}
