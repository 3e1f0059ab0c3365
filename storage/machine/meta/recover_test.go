package meta

import (
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func TestRecoverEndsJoinTokens(t *testing.T) {
	s := fresh(t)
	token := mint("h", s.Clock()+1000)
	token.GetMintToken().Uses = 2
	s.must(token)
	s.must(join("h", "k2", "second"))
	s.Edit(func(tx storage.Tx) { Recover(tx, Recovery{}) })
	s.fails(join("h", "k2", "second"), dc.Denied)
	s.fails(join("h", "k3", "third"), dc.Denied)
	if c, _ := Cluster(s.Copy()); c.Tokens != 0 {
		t.Errorf("%d tokens are counted, want 0", c.Tokens)
	}
}

func TestRecoverRestoresALostKeyAndFormat(t *testing.T) {
	s := fresh(t)
	for _, key := range []string{"first", "other", ""} {
		s.Edit(func(tx storage.Tx) {
			Recover(tx, Recovery{
				Nodes:  []*command.MetaNode{{Id: 1, State: command.MetaNode_STATE_ACTIVE, KeyHash: []byte(key)}},
				Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup), Nodes: []uint64{1}, Format: key}},
			})
		})
		rows := s.Copy()
		if n, _ := Node(rows, 1); string(n.KeyHash) != "first" || Format(rows) != "first" {
			t.Errorf("after %q: key %q and format %q, want the first ones", key, n.KeyHash, Format(rows))
		}
	}
}

func TestRecoverKeepsTheLaterFormat(t *testing.T) {
	s := fresh(t)
	for _, c := range []struct{ known, want string }{{"0.12.0", "0.12.0"}, {"0.13.0", "0.13.0"}, {"0.12.0", "0.13.0"}} {
		s.Edit(func(tx storage.Tx) {
			Recover(tx, Recovery{Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup), Format: c.known}}})
		})
		if got := Format(s.Copy()); got != c.want {
			t.Errorf("after %s: format %q, want %s", c.known, got, c.want)
		}
	}
}

func TestRecoverGivesOnlyAnEmptyStateANewAuthority(t *testing.T) {
	run := storagetest.New(New())
	for _, key := range []string{"first", "second"} {
		run.Edit(func(tx storage.Tx) {
			Recover(tx, Recovery{Cluster: &command.MetaCluster{CaKey: []byte(key)}, LastNode: 100})
		})
		if c, _ := Cluster(run.Copy()); string(c.CaKey) != "first" || c.LastNode != 100 {
			t.Errorf("after %q the cluster's record is %v, want the first key and the last node 100", key, c)
		}
	}
}

func TestRecoverSkipsTheVersionsOfLostUsers(t *testing.T) {
	s := fresh(t)
	for _, step := range []struct {
		recovery Recovery
		version  uint64
		policy   string
	}{
		{Recovery{AuthVersion: 100}, 0, ""}, // the cluster has never had a user
		{Recovery{AuthVersion: 100, Auth: &command.MetaAuth{Policy: "p"}}, 100, "p"},
		{Recovery{AuthVersion: 200}, 200, "p"},
		{Recovery{AuthVersion: 100}, 201, "p"},
	} {
		s.Edit(func(tx storage.Tx) { Recover(tx, step.recovery) })
		if a := Auth(s.Copy()); a.Version != step.version || a.Policy != step.policy {
			t.Errorf("got %v, want version %d and policy %q", a, step.version, step.policy)
		}
	}
}
