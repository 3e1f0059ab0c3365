package consensus

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"missingos/consensus/logstore"
	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// reopen opens and closes the replica in dir, and gives the incarnation that it had. A founder writes a snapshot.
func reopen(t *testing.T, dir string, gate error, bootstrap ...dc.NodeID) (transport.Incarnation, error) {
	t.Helper()
	host := NewHost(HostConfig{
		Node: 1, LogDir: filepath.Join(dir, "log"), Timing: fast, Fatal: func(err error) { t.Error(err) },
		Format012: func() error { return gate },
	})
	defer host.Close(t.Context())
	g, err := host.Open(GroupConfig{ID: 1, Dir: filepath.Join(dir, "raft"), Machine: &journal{}, Bootstrap: bootstrap})
	if err != nil {
		return 0, err
	}
	if g.incarnation == 0 && len(bootstrap) > 0 {
		eventually(t, g.IsLeader)
		if _, err := g.Propose(t.Context(), []byte("x")); err != nil {
			t.Fatal(err)
		}
		if err := g.Snapshot(); err != nil {
			t.Fatal(err)
		}
	} else if g.incarnation != 0 && len(g.voterIDs()) > 0 && g.voterIDs()[0] == g.self() {
		t.Error("a new incarnation is a voter")
	}
	return g.incarnation, nil
}

func TestWhichReplicasTakeANewIncarnation(t *testing.T) {
	type step func(t *testing.T, dir string) error
	opened := func(bootstrap ...dc.NodeID) step {
		return func(t *testing.T, dir string) error { _, err := reopen(t, dir, nil, bootstrap...); return err }
	}
	loseLog := func(_ *testing.T, dir string) error { return os.RemoveAll(filepath.Join(dir, "log")) }
	mark := func(_ *testing.T, dir string) error { return MarkLost(filepath.Join(dir, "raft")) }
	founder := []dc.NodeID{1}
	for name, c := range map[string]struct {
		before    []step
		gate      error
		bootstrap []dc.NodeID
		wantNew   bool
		wantErr   error
	}{
		"empty":                      {wantNew: true},
		"empty, gate closed":         {gate: dc.Unsupported},
		"empty, gate not known":      {gate: dc.Again, wantErr: dc.Again},
		"empty, gate was open":       {before: []step{opened()}, gate: dc.Unsupported, wantNew: true},
		"founder":                    {bootstrap: founder},
		"bare id with a log":         {before: []step{opened(1)}},
		"with a log, gate not known": {before: []step{opened(1)}, gate: dc.Again},
		"log lost":                   {before: []step{opened(1), loseLog}, wantNew: true},
		"log lost, gate closed": {
			before: []step{opened(1), loseLog}, gate: dc.Unsupported, wantErr: dc.Unsupported,
		},
		"marked, gate closed":          {before: []step{mark}, gate: dc.Unsupported, wantErr: dc.Unsupported},
		"marked founder":               {before: []step{mark}, bootstrap: founder, wantNew: true},
		"marked founder, second start": {before: []step{mark, opened(1)}, bootstrap: founder, wantNew: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for _, do := range c.before {
				if err := do(t, dir); err != nil {
					t.Fatal(err)
				}
			}
			got, err := reopen(t, dir, c.gate, c.bootstrap...)
			if !errors.Is(err, c.wantErr) || (got != 0) != c.wantNew {
				t.Errorf("incarnation %x, %v; want a new one: %v, %v", got, err, c.wantNew, c.wantErr)
			}
		})
	}
}

// A young group has no snapshot, so only the state shows that the replica once had a log.
func TestAReplicaWithStateButNoLogDoesNotReturnUnderItsBareID(t *testing.T) {
	dir := t.TempDir()
	host := NewHost(HostConfig{
		Node: 1, LogDir: filepath.Join(dir, "log"), Timing: fast, Fatal: func(err error) { t.Error(err) },
		Format012: func() error { return dc.Unsupported },
	})
	defer host.Close(t.Context())
	state := &journal{State: journalState{Index: 7}}
	if _, err := host.Open(GroupConfig{ID: 1, Dir: dir, Machine: state}); !errors.Is(err, dc.Unsupported) {
		t.Errorf("got %v, want the replica to wait for the gate", err)
	}
}

// Raft founds a group in two writes: the term, and then the first entry.
func TestAFounderThatCrashedBeforeItsFirstEntryFoundsTheGroup(t *testing.T) {
	dir := t.TempDir()
	host := NewHost(HostConfig{Node: 1, LogDir: filepath.Join(dir, "log"), Fatal: func(err error) { t.Error(err) }})
	store, err := host.openLog(logstore.Config{Dir: filepath.Join(dir, "raft"), Group: 1})
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(store.SetUint64([]byte(logstore.KeyTerm), 1), store.Close(), host.Close(t.Context()))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := reopen(t, dir, nil, 1); err != nil { // it waits until the founder leads
		t.Fatal(err)
	}
}
