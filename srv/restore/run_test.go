package restore

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
	"missingos/storage/storagetest"
)

const dataGroup = dc.MetaGroup + 1

var theBlock = cut.Block{ID: file.BlockID{Node: 1, Boot: 1, Seq: 1}, Size: 100}

func firstCommand(node dc.NodeID) ([]byte, error) {
	return proto.Marshal(&command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_Init{
		Init: &command.MetaInit{
			Cluster: "cluster", Node: &command.MetaNode{Id: uint64(node)},
			Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup)}, {Id: uint64(dataGroup)}},
		},
	}})
}

// A source is a cluster whose data group has the row of theBlock.
type source struct {
	blocks []cut.Block // that get into the backup
	clock  time.Time
}

func (source) Rows(_ context.Context, g dc.GroupID, _ []byte, fn func(cut.Row) error) error {
	if g == dataGroup {
		value, err := proto.Marshal(&command.DataBlock{Size: uint32(theBlock.Size)})
		return errors.Join(err, fn(cut.Row{Key: theBlock.ID.Append([]byte("\x00\x00B")), Value: value}))
	}
	state := storagetest.New(meta.New())
	init, err := firstCommand(1)
	if err == nil {
		_, err = state.Apply(init)
	}
	for key, value := range state.Copy().Scan(storage.Span{}) {
		err = errors.Join(err, fn(cut.Row{Key: bytes.Clone(key), Value: bytes.Clone(value)}))
	}
	return err
}

func (s source) Blocks(_ context.Context, fn func(cut.Block) error) (err error) {
	for _, b := range s.blocks {
		err = errors.Join(err, fn(b))
	}
	return err
}

func (source) ReadBlock(_ context.Context, b cut.Block) ([]byte, error) {
	return make([]byte, b.Size), nil
}

func (source) Release(dc.GroupID) {}

func (s source) backUp(t *testing.T) *backup.Backup {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	st, err := store.Open(t.TempDir(), os.Getenv)
	must(err)
	w, err := backup.OpenWriter(t.Context(), st, backup.WriterConfig{Cluster: "cluster"})
	must(err)
	defer w.Close()
	_, err = w.Create(t.Context(), backup.Cut{Cluster: "cluster", Time: s.clock, Groups: []cut.Group{
		{ID: dc.MetaGroup, Kind: dc.KindMeta, Index: 1, Term: 1},
		{ID: dataGroup, Kind: dc.KindData, Index: 1, Term: 1, Clock: s.clock.UnixMilli()},
	}}, s)
	must(err)
	backups, err := backup.Open(t.Context(), st, nil)
	must(err)
	b, err := backups.Backup(t.Context(), "")
	must(err)
	return b
}

// A target is a directory without a node's identity and Raft state.
type target string

func (t target) ShardDir(g dc.GroupID) string      { return filepath.Join(string(t), g.String()) }
func (t target) BlocksDir() string                 { return filepath.Join(string(t), "blocks") }
func (target) Seed(dc.GroupID, storage.Mark) error { return nil }

func (target) Found(_ context.Context, node dc.NodeID) ([]byte, error) { return firstCommand(node) }

func run(t *testing.T, s source, reserveBytes uint64) (Result, error) {
	return Run(t.Context(), s.backUp(t), target(t.TempDir()), reserveBytes, new(atomic.Int64))
}

func TestAClockThatIsBehindTheBackupDoesNotLowerTheFloor(t *testing.T) {
	ahead := time.Now().Add(2 * time.Minute).Truncate(time.Millisecond)
	result, err := run(t, source{[]cut.Block{theBlock}, ahead}, 1)
	if want := dc.CounterFloor(ahead); err != nil || result.Floor < want {
		t.Errorf("got floor %d and %v, want at least %d", result.Floor, err, want)
	}
}

func TestARestoreStopsAtTheReserve(t *testing.T) {
	if _, err := run(t, source{[]cut.Block{theBlock}, time.Now()}, 1<<60); !errors.Is(err, dc.NoSpace) {
		t.Errorf("got %v, want no space", err)
	}
}

func TestABackupThatLacksABlockIsRefused(t *testing.T) {
	_, err := run(t, source{nil, time.Now()}, 1)
	if !errors.Is(err, dc.Corrupt) || !strings.Contains(err.Error(), theBlock.ID.String()) {
		t.Errorf("got %v, want a refusal that names block %s", err, theBlock.ID)
	}
}
