package rowkinds_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/restore"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/rowkinds"
	"missingos/storage/machine/meta"
)

const recordings = "../../../../tests/compat/testdata/"

func TestARestoreDoesWithEachRowWhatIsDeclared(t *testing.T) {
	archives, _ := filepath.Glob(recordings + "*/backup.tar.gz")
	ofClusters, _ := filepath.Glob(recordings + "*/cluster/backup.tar.gz")
	if len(archives) == 0 || len(ofClusters) == 0 {
		t.Fatal("the releases' backups are missing")
	}
	for _, archive := range append(archives, ofClusters...) {
		t.Run(filepath.Dir(strings.TrimPrefix(archive, recordings)), func(t *testing.T) {
			b, to := openBackup(t, archive), target(t.TempDir())
			_, err := restore.RunRows(t.Context(), b, to, 1, new(atomic.Int64))
			must(t, err)
			for _, g := range b.Groups {
				table := rowkinds.Tables[rowkinds.Groups[g.Kind]]
				compareRows(t, g.Name, table, backedUpRows(t, b, g), rowsIn(t, to.ShardDir(g.ID)))
			}
		})
	}
}

func compareRows(t *testing.T, group string, table rowkinds.Table, before, after map[string]string) {
	for key, value := range before {
		d, declared := table.Of(key)
		now, kept := after[key]
		index := group == "meta" && d.Prefix == "m" // it is made from rows that do not change
		switch {
		case !declared:
			t.Errorf("%s: the kind of the row %q is not declared", group, key)
		case (index || d.Restored && d.Why == "") && (!kept || now != value):
			t.Errorf("%s: the restore has changed the row %q (%s)", group, key, d.What)
		}
	}
	for key := range after {
		if d, declared := table.Of(key); !declared || d.Dropped {
			t.Errorf("%s: the restore has left the row %q (%s)", group, key, d.What)
		}
	}
}

// backedUpRows returns the rows of the state machine, and checks that the shard's own are declared.
func backedUpRows(t *testing.T, b *backup.Backup, g backup.Group) map[string]string {
	dir := filepath.Join(t.TempDir(), "shard")
	rows := func(put func(key []byte, meta byte, value []byte) error) error {
		return b.Rows(t.Context(), g.ID, func(row cut.Row) error {
			if _, declared := rowkinds.Shard.Of(string(row.Key)); !declared && row.Key[0] == '!' {
				t.Errorf("%s: the kind of the row %q is not declared", g.Name, row.Key)
			}
			return put(row.Key, row.Meta, row.Value)
		})
	}
	must(t, storage.Import(t.Context(), dir, storage.Mark{Index: g.Index, Term: g.Term}, g.Clock, rows))
	return rowsIn(t, dir)
}

func rowsIn(t *testing.T, dir string) map[string]string {
	e, err := edit.Open(dir, 0)
	must(t, err)
	rows := map[string]string{}
	e.View(func(r storage.Reader) {
		for key, value := range r.Scan(storage.Span{}) {
			rows[string(key)] = string(value)
		}
	})
	must(t, e.Close())
	return rows
}

func openBackup(t *testing.T, archive string) *backup.Backup {
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
	identities, err := backup.ReadIdentities(dir + "/key.txt")
	must(t, err)
	destination, err := store.Open(dir+"/backup", os.Getenv)
	must(t, err)
	backups, err := backup.Open(t.Context(), destination, identities)
	must(t, err)
	b, err := backups.Backup(t.Context(), "")
	must(t, err)
	return b
}

// A target is a directory without a node's identity and Raft state.
type target string

func (t target) ShardDir(g dc.GroupID) string      { return filepath.Join(string(t), g.String()) }
func (t target) BlocksDir() string                 { return filepath.Join(string(t), "blocks") }
func (target) Seed(dc.GroupID, storage.Mark) error { return nil }

func (target) Found(_ context.Context, node dc.NodeID) ([]byte, error) {
	init := &command.MetaInit{
		Cluster: "new", Node: &command.MetaNode{Id: uint64(node)},
		Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup)}},
	}
	return proto.Marshal(&command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_Init{Init: init}})
}
