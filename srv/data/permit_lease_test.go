package data_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
)

// A leasedFile is a/b/f, whose reads node 2 checks as a store. Each 4 MiB of it begin with [100, 200) of one block.
type leasedFile struct {
	*guardedTree
	ino            file.Ino
	block          file.BlockID
	asked, asLease atomic.Int64
}

func newLeasedFile(t *testing.T, groups int) *leasedFile {
	f := &leasedFile{}
	count := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if q, ok := request.(*dcpb.DataPermitRequest); ok {
			f.asked.Add(1)
			if q.Header.Hold != nil {
				f.asLease.Add(1)
			}
		}
		return deliver(ctx)
	}
	c := datatest.New(t, 2, datatest.Groups(groups), datatest.Through(count))
	f.guardedTree = &guardedTree{t: t, c: c, d: c.Client(1), inos: map[string]file.Ino{"": file.Root}}
	c.Service.SetAccess(data.AccessConfig{Auth: &f.policy, Leaders: c.Client(2), Now: time.Now})
	f.make("private", file.Dir|0o700)
	f.make("a", file.Dir|0o755)
	f.make("a/b", file.Dir|0o755)
	f.ino = f.make("a/b/f", file.Regular|0o644)
	l, err := f.d.WriteBlock(t.Context(), f.ino, make([]byte, 300))
	f.must(err)
	commit := file.Commit{Ino: f.ino, Blocks: []file.Location{l}}
	for off := int64(0); off < dc.GiB; off += dc.MaxBlockBytes {
		commit.Pieces = append(commit.Pieces, file.Piece{Off: off, Len: 100, Block: l.Block, BlockOff: 100})
	}
	_, err = f.d.Commit(t.Context(), commit)
	f.must(err)
	f.block = l.Block
	f.must(f.read(onWorker(), 0, 100, 100))
	synctest.Wait() // for the stream of leases
	for _, p := range commit.Pieces {
		f.must(f.read(onWorker(), p.Off, 100, 100))
	}
	if got := f.asked.Load(); got > 3 {
		t.Fatalf("%d calls to the leader for %d reads", got, len(commit.Pieces))
	}
	return f
}

func (f *leasedFile) read(who dc.Principal, fileOff, off int64, length uint32) error {
	q := &dcpb.BlockReadRequest{Block: f.block.Bytes(), Ino: uint64(f.ino), FileOff: fileOff, Off: off, Len: length}
	call := &guard.Call{Who: who, Worker: true, Modes: true, Request: q}
	return f.c.Service.Guard()[dcpb.Block_Read_FullMethodName].Check(f.t.Context(), call)
}

func TestAKeptPermissionEndsWithEachChangeThatRefusesIt(t *testing.T) {
	hide := func(path string) func(*leasedFile) {
		return func(f *leasedFile) {
			dir, name := f.split(path)
			_, err := f.d.Rename(f.t.Context(), dir, name, f.inos["private"], name, 0)
			f.must(err)
		}
	}
	deny := func(f *leasedFile, path string) {
		f.policy.rules.Store(policy.MustNew(false, "deny user:1001 read /dc/data/"+path+"\n"))
	}
	for what, change := range map[string]func(*leasedFile){
		"the file's mode":     func(f *leasedFile) { f.chmod("a/b/f", 0o600) },
		"a directory's mode":  func(f *leasedFile) { f.chmod("a", 0o700) },
		"the store's own":     func(f *leasedFile) { f.d = f.c.Client(2); f.chmod("a", 0o700) },
		"a moved file":        hide("a/b/f"),
		"a moved directory":   hide("a"),
		"a rule":              func(f *leasedFile) { deny(f, "a") },
		"a link under a rule": func(f *leasedFile) { deny(f, "private"); f.link(f.ino, "private/g") },
		"a new leader":        func(f *leasedFile) { f.c.Meta.Resign(); f.c.Meta.Lead(); f.chmod("a", 0o700) },
		"a store that is cut off": func(f *leasedFile) {
			f.c.Deafen(2, true)
			f.chmod("a", 0o700)
			f.c.Deafen(2, false)
		},
		"a truncation": func(f *leasedFile) {
			_, err := f.d.SetAttr(f.t.Context(), f.ino, file.SetAttr{Size: new(int64(99))})
			f.must(err)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newLeasedFile(t, 1)
			change(f)
			if err := f.read(onWorker(), 0, 100, 100); !errors.Is(err, dc.Denied) && !errors.Is(err, dc.NotFound) {
				t.Errorf("%s: got %v, want a refusal", what, err)
			}
		})
	}
}

func TestAKeptPermissionAddsNothingToTheAgeOfOtherGroupsDirectories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLeasedFile(t, 3)
		for _, dir := range []string{"", "a"} {
			if f.d.GroupOfInode(f.inos[dir]) != f.d.GroupOfInode(f.ino) {
				f.chmod(dir, 0o700)
			}
		}
		for began := time.Now(); f.read(onWorker(), 0, 100, 100) == nil; time.Sleep(10 * time.Millisecond) {
			if time.Since(began) > file.AncestorsTTL {
				t.Fatal("the file can still be read")
			}
		}
	})
}

func TestAKeptPermissionIsForOneReaderAndTheFilesBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, who := newLeasedFile(t, 1), onWorker()
		refusals := map[string]error{
			"before": f.read(who, 0, 99, 2), "after": f.read(who, 0, 199, 2), "a hole": f.read(who, 100, 100, 1),
			"a narrower login": f.read(onWorker(dc.Grant{Path: "data/other"}), 0, 100, 1),
		}
		f.block.Seq++
		refusals["another block"] = f.read(who, 0, 100, 1)
		for what, err := range refusals {
			if err == nil {
				t.Errorf("%s: no refusal", what)
			}
		}
	})
}

func TestAFileThatKeepsChangingIsRarelyLeased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLeasedFile(t, 1)
		for i := range uint32(100) {
			f.chmod("a/b/f", 0o644+i%2)
			f.must(f.read(onWorker(), 0, 100, 100))
		}
		if got := f.asLease.Load(); got > 4 {
			t.Errorf("%d of 100 changes had to wait for the store", got)
		}
	})
}
