package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"missingos/storage"
)

func TestTheSurveyOfAStoppedNodeReportsADamagedState(t *testing.T) {
	dir := t.TempDir()
	if _, err := Init(dir, "127.0.0.1:0", "first", ""); err != nil {
		t.Fatal(err)
	}
	shard := filepath.Join(dir, groupsDir, "g2", "shard")
	current := filepath.Join(shard, "CURRENT")
	if err := errors.Join(os.MkdirAll(shard, 0o700), os.WriteFile(current, []byte("damaged"), 0o600)); err != nil {
		t.Fatal(err)
	}
	s, err := OpenStopped(dir, func(string) storage.Machine { return nil })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if reply, err := s.Survey(t.Context()); err != nil || len(reply.Replicas) != 1 || reply.Replicas[0].Damage == "" {
		t.Errorf("got %v, %v, want one replica described as damaged", reply, err)
	}
}
