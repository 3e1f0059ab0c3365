package data_test

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const inlineLimit = 32 * dc.MiB

// writeInline commits p as an inline extent.
func (x tree) writeInline(name string, off int, p []byte) error {
	l, err := x.d.InlineBlock(p)
	x.must(err)
	pieces := []file.Piece{{Off: int64(off), Len: int64(len(p)), Block: l.Block}}
	_, err = x.d.Commit(x.ctx(), file.Commit{Ino: x.ino(name), Mtime: 1, Blocks: []file.Location{l}, Pieces: pieces})
	return err
}

// inlineBytes counts those of a file's inline extents.
func (x tree) inlineBytes(name string) (n int) {
	for from, ino := int64(0), x.ino(name); from < file.MaxFileBytes; {
		page, err := x.d.Content(x.ctx(), ino, from)
		x.must(err)
		n, from = n+page.InlineExtentBytes(), page.To
	}
	return n
}

func (x tree) expectBytes(name string, want []byte) {
	x.t.Helper()
	a, err := x.find(name)
	x.must(err)
	if got, err := x.content(liveFiles{x.d}, a); err != nil || !bytes.Equal(got, want) {
		x.t.Errorf("%s has other bytes than were written: %v", name, err)
	}
}

func TestInlineExtentsReachBlocksWhateverHappensToTheirFile(t *testing.T) {
	for name, event := range map[string]func(tree){
		"nothing":       func(tree) {},
		"a new leader":  func(x tree) { newLeaders(x.c) },
		"a moving slot": func(x tree) { x.move("top", 2) },
		"a snapshot":    func(x tree) { x.takeSnapshot("top", "s") },
		"a clone": func(x tree) {
			x.must(x.clone("top", "copy"))
			x.run("rename copy/f top/f")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
				x.dirIn(1, "top")
				x.run("create top/f")
				synctest.Wait()
				want := noise(1, 20_000)
				x.must(x.writeInline("top/f", 0, bytes.Clone(want)))
				x.must(x.writeInline("top/f", 5000, []byte("middle")))
				copy(want[5000:], "middle")
				if n, blocks := x.inlineBytes("top/f"), x.collect(); n != len(want) || blocks != 0 {
					t.Fatalf("%d bytes are inline, and %d blocks stored", n, blocks)
				}
				event(x)
				x.expectBytes("top/f", want)
				if found := x.findings(false); len(found) > 0 {
					t.Errorf("the check finds %q", found)
				}
				wait(t, "the move to a block", func() bool { return x.inlineBytes("top/f") == 0 })
				x.expectBytes("top/f", want)
				x.removeAll()
			})
		})
	}
}

// writeUntilRefused gives how many bytes a file takes as inline extents.
func (x tree) writeUntilRefused(name string) (n int) {
	for p := noise(1, file.MaxInlineCommitBytes); n < 2*inlineLimit; n += len(p) {
		err := x.writeInline(name, n, p)
		if errors.Is(err, dc.Unsupported) {
			break
		}
		x.must(err)
	}
	return n
}

func TestInlineExtentsAreBoundedWhileNoBlockCanBeStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		disks := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			put, _ := request.(*dcpb.BlockPutRequest)
			if _, sync := request.(*dcpb.BlockSyncRequest); broken.Load() && (sync || put.GetSync()) {
				return dc.Errorf(dc.Unavailable, "", "", "the disk does not answer")
			}
			return deliver(ctx)
		}
		x := treeOf(t, datatest.New(t, 3, datatest.Through(disks)), 2)
		x.run("create f")
		synctest.Wait()
		broken.Store(true)
		if n := x.writeUntilRefused("f"); n != inlineLimit {
			t.Fatalf("the group took %d bytes, want %d", n, inlineLimit)
		}
		for range 2 {
			time.Sleep(time.Minute)
			if n, kept := x.writeUntilRefused("f"), x.inlineBytes("f"); n != 0 || kept != inlineLimit {
				t.Fatalf("it took %d more bytes, and has %d", n, kept)
			}
			newLeaders(x.c)
		}
		broken.Store(false)
		time.Sleep(time.Minute)
		if kept, err := x.inlineBytes("f"), x.writeInline("f", 0, []byte("x")); kept != 0 || err != nil {
			t.Errorf("with working disks %d bytes stay inline, and a commit gets %v", kept, err)
		}
	})
}

func TestAFastWriterOfInlineExtentsIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3), 2)
		x.run("create f")
		synctest.Wait()
		p := noise(1, file.MaxInlineCommitBytes)
		for _, bytesPerSecond := range []int{8 * dc.MiB, 20 * dc.MiB} {
			for began := time.Now(); time.Since(began) < 2*time.Second; {
				x.must(x.writeInline("f", 0, p))
				time.Sleep(time.Second / time.Duration(bytesPerSecond/len(p)))
			}
		}
	})
}

func TestTheRetryOfAnAppliedInlineCommitIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lose atomic.Bool
		line := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			err := deliver(ctx)
			if _, commit := request.(*dcpb.DataCommitRequest); commit && err == nil && lose.Swap(false) {
				return errLost
			}
			return err
		}
		x := treeOf(t, datatest.New(t, 3, datatest.Through(line)), 2)
		x.run("create f")
		synctest.Wait()
		p := noise(1, file.MaxInlineCommitBytes)
		for left := inlineLimit / len(p); left > 0; left-- {
			lose.Store(left == 1)
			x.must(x.writeInline("f", 0, p))
		}
		if err := x.writeInline("f", 0, p); !errors.Is(err, dc.Unsupported) {
			t.Errorf("beyond the limit: %v", err)
		}
	})
}

func TestInlineExtentsNeedTheFormatAndASmallCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var open atomic.Bool
		gate := func() error {
			if open.Load() {
				return nil
			}
			return dc.Errorf(dc.Unsupported, "", "", "a node runs 0.12")
		}
		x := treeOf(t, datatest.New(t, 3, datatest.Format013(gate)), 2)
		x.run("create f")
		synctest.Wait()
		if err := x.writeInline("f", 0, []byte("x")); !errors.Is(err, dc.Unsupported) {
			t.Errorf("before the upgrade is finalized: %v", err)
		}
		open.Store(true)
		if err := x.writeInline("f", 0, noise(1, file.MaxInlineCommitBytes+1)); !errors.Is(err, dc.Invalid) {
			t.Errorf("too many bytes: %v", err)
		}
		x.must(x.writeInline("f", 0, []byte("x")))
	})
}
