package survivor

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"missingos/consensus"
	"missingos/srv/dc"
)

// A stoppedNode has no open replica.
type stoppedNode struct {
	Node
	dir string
}

func (n stoppedNode) Replica(g dc.GroupID) Replica {
	return Replica{Dir: filepath.Join(n.dir, g.String())}
}
func (n stoppedNode) Aside(dc.GroupID) (string, error) { return filepath.Join(n.dir, "aside"), nil }

func TestAReplicaStaysUnusableIfARecoveryEndsAfterSettingItsStateAside(t *testing.T) {
	const g = dc.GroupID(2)
	dir := t.TempDir()
	host := consensus.NewHost(consensus.HostConfig{Node: 1, LogDir: filepath.Join(dir, "log"), Fatal: func(error) {}})
	defer host.Close(context.Background())
	s := New(stoppedNode{dir: dir}, Config{Host: host, Damaged: func(error) bool { return true }})
	shard := filepath.Join(s.node.Replica(g).Dir, "shard")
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
