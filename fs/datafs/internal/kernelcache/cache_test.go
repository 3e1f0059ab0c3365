package kernelcache

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

// oneLease holds one file for ever, under every name.
type oneLease struct{ attr file.Attr }

func (l *oneLease) Leased(file.Ino) (file.Attr, time.Duration) { return l.attr, time.Hour }

func (l *oneLease) LeasedName(file.Ino, string) (file.Ino, time.Duration) {
	return l.attr.Ino, time.Hour
}

func TestALookUpPromisesOnlyAttributesThatTheKernelHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &oneLease{file.Attr{Ino: 7, Size: 1}}
		k := New(l, false)
		k.notify = func(uint64, int64, int64) fuse.Status { return fuse.OK }
		look := func(when string, want time.Duration) {
			t.Helper()
			if _, got := k.PromiseName(1, file.Root, "f", l.attr, func(file.Ino) bool { return true }); got != want {
				t.Errorf("%s: promised for %v, want %v", when, got, want)
			}
			if coming := k.isComing(7); coming != (want > 0) {
				t.Errorf("%s: the inode is coming: %v", when, coming)
			}
			if k.Heard(&fuse.InHeader{Caller: fuse.Caller{Pid: 1}}); k.isComing(7) {
				t.Errorf("%s: the inode is coming after its thread was heard again", when)
			}
		}
		look("at first", 0)
		time.Sleep(knownFor / 2)
		look("later", KeptFor)
		l.attr.Size++
		look("after a change that no lease told of", 0)
		time.Sleep(2 * knownFor)
		look("much later", 0)
	})
}

func TestADirectoryRestsOnlyIfItHasChangedWhileItWasShut(t *testing.T) {
	for version, want := range map[uint64]time.Duration{1: KeptFor, 2: 0} {
		synctest.Test(t, func(t *testing.T) {
			l, dir := &oneLease{file.Attr{Ino: 7}}, file.Attr{Ino: 5, Mode: file.Dir, Version: 1}
			k, still := New(l, false), func(file.Ino) bool { return true }
			k.notify = func(uint64, int64, int64) fuse.Status { return fuse.OK }
			walk := func() (ofName time.Duration) {
				k.Enter(dir.Ino)
				k.PromiseAttr(1, dir, still)
				ofName, _ = k.PromiseName(1, dir.Ino, "f", l.attr, still)
				k.Heard(&fuse.InHeader{Caller: fuse.Caller{Pid: 1}})
				return ofName
			}
			walk()
			time.Sleep(time.Millisecond)
			k.RevokeAll()
			began := time.Now()
			dir.Version = version
			if got := walk(); got != want || time.Since(began) < KeptFor {
				t.Errorf("at version %d a name is promised for %v after %v, want %v once the old one has expired",
					version, got, time.Since(began), want)
			}
		})
	}
}
