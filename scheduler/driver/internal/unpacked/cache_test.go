package unpacked

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// The drive of these tests has a headroom of 8 MiB. Recently used images go below 48 MiB of free space, and the others
// below 65 MiB.
const (
	totalBytes   = 100 * dc.MiB
	reserveBytes = 32 * dc.MiB
)

type rig struct {
	*testing.T
	*Cache
	otherBytes *atomic.Int64 // of the drive, beside the images
	stop       func()
}

func run(t *testing.T, test func(r *rig)) {
	dir := filepath.Join(t.TempDir(), "images")
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, otherBytes: new(atomic.Int64)}
		r.open(dir)
		r.start(nil)
		defer func() { r.stop() }()
		test(r)
	})
}

func (r *rig) open(dir string) {
	r.Cache = New(dir)
	r.statfs = func(_ string, st *unix.Statfs_t) error {
		*st = unix.Statfs_t{Bsize: 1, Blocks: totalBytes, Bavail: uint64(max(0, r.freeBytes()))}
		return nil
	}
}

func (r *rig) start(release func(func() bool)) {
	var wg sync.WaitGroup
	stop := make(chan struct{})
	r.Start(Drive{ReserveBytes: reserveBytes, Release: release})
	wg.Go(func() { r.Cache.Run(stop) })
	r.stop = func() { close(stop); wg.Wait() }
	synctest.Wait()
}

func (r *rig) freeBytes() int64 {
	free := totalBytes - r.otherBytes.Load()
	_ = filepath.WalkDir(r.dir, func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Lstat(path); err == nil && strings.HasSuffix(path, ".data") {
			free -= info.Size()
		}
		return nil
	})
	return free
}

// get unpacks an image of so many MiB, unless it is there.
func (r *rig) get(name string, mib int, h *Holder) error {
	defer time.Sleep(time.Second)
	return r.Use(r.Context(), name, h, func(dir string, _ bool) (bool, error) {
		if isWhole(dir) {
			return false, nil
		}
		err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir+"/root", 0o700))
		for i := 0; i < mib && err == nil; i++ {
			if err = r.MakeRoom(dc.MiB); err == nil {
				err = os.WriteFile(fmt.Sprint(dir, "/root/", i, ".data"), content, 0o600)
			}
		}
		if err != nil {
			return false, errors.Join(err, os.RemoveAll(dir))
		}
		return true, os.WriteFile(filepath.Join(dir, WholeFile), nil, 0o600)
	})
}

var content = []byte(strings.Repeat("x", dc.MiB))

func (r *rig) mustGet(name string, mib int, h *Holder) {
	r.Helper()
	if err := r.get(name, mib, h); err != nil {
		r.Fatal(err)
	}
}

// want checks the images once the cache has looked at the drive, and how many MiB count as free and as used.
func (r *rig) want(names string, unusedMiB, usedMiB int64) {
	r.Helper()
	r.CheckSpace()
	synctest.Wait()
	var all []string
	entries, _ := os.ReadDir(r.dir)
	for _, e := range entries {
		all = append(all, e.Name())
	}
	unused, _ := r.Reclaimable()
	if got := strings.Join(all, " "); got != names || unused/dc.MiB != unusedMiB || r.HeldBytes()/dc.MiB != usedMiB {
		r.Errorf("there are %q with %d MiB unused and %d used, want %q with %d and %d",
			got, unused/dc.MiB, r.HeldBytes()/dc.MiB, names, unusedMiB, usedMiB)
	}
}

func TestUnusedImagesGoInTheOrderOfTheirLastUse(t *testing.T) {
	run(t, func(r *rig) {
		var running, ended Holder
		r.mustGet("a", 20, &running)
		r.mustGet("b", 3, &ended)
		r.mustGet("c", 3, nil)
		r.mustGet("d", 3, nil)
		r.Drop(&ended)
		r.otherBytes.Store(8 * dc.MiB)
		r.want("a b c d", 9, 20)
		time.Sleep(recentUse)
		r.want("a b d", 6, 20)
		r.mustGet("d", 3, nil)
		r.otherBytes.Store(28 * dc.MiB)
		r.want("a d", 3, 20)
		r.otherBytes.Store(totalBytes)
		r.Release(func() bool { return false })
		r.want("a", 0, 20)
		r.Drop(&running)
		r.Drop(&running)
		r.want("", 0, 0)
	})
}

func TestUnusedImagesHaveBoundsOnAnEmptyDrive(t *testing.T) {
	run(t, func(r *rig) {
		r.mustGet("a", 8, nil)
		r.mustGet("b", 8, nil)
		r.want("a b", 16, 0)
		time.Sleep(recentUse)
		r.want("b", 8, 0)
		var names []string
		for i := range maxUnused + 2 {
			names = append(names, fmt.Sprintf("%03d", i))
			r.mustGet(names[i], 0, nil)
		}
		r.want(strings.Join(names[2:], " "), 0, 0)
	})
}

func TestUnpackingMakesRoomAndLeavesTheReserve(t *testing.T) {
	run(t, func(r *rig) {
		var running Holder
		r.mustGet("old", 20, nil)
		r.mustGet("held", 20, &running)
		r.mustGet("new", 40, &running)
		r.want("held new", 0, 60)
		if err := r.get("large", 10, &running); !strings.Contains(fmt.Sprint(err), "its reserve is 32 MiB") {
			r.Errorf("got %v, want a refusal that names the reserve", err)
		}
		r.want("held new", 0, 60)
	})
}

func TestUnpackingHasTheOtherCachesGiveWay(t *testing.T) {
	run(t, func(r *rig) {
		r.stop()
		r.start(func(func() bool) { r.otherBytes.Store(0) })
		r.otherBytes.Store(totalBytes - reserveBytes)
		r.mustGet("a", 5, nil)
	})
}

func TestAWriteWaitsOnlyForTheSpaceThatItNeeds(t *testing.T) {
	run(t, func(r *rig) {
		r.mustGet("a", 20, nil)
		r.stop()
		r.stop = func() {}
		r.Release(func() bool { return r.freeBytes() >= 83*dc.MiB })
		r.want("a", 17, 0)
		r.mustGet("a", 20, nil) // the rest is not taken for the image
		r.want("a", 20, 0)
		r.Release(func() bool { return r.freeBytes() >= 83*dc.MiB })
		r.open(r.dir)
		r.start(nil)
		r.want("", 0, 0)
	})
}

func TestTheNextDaemonKnowsTheImagesAndWhichAreUsed(t *testing.T) {
	run(t, func(r *rig) {
		r.mustGet("a", 10, nil)
		r.mustGet("of-0.15", 5, nil)
		r.stop()
		if err := os.Remove(filepath.Join(r.dir, "of-0.15", sizeFile)); err != nil {
			r.Fatal(err)
		}
		r.open(r.dir)
		r.Release(func() bool { return false })
		r.Hold("a", new(Holder))
		r.start(nil)
		r.want("a of-0.15", 5, 10)
		r.otherBytes.Store(totalBytes)
		r.want("a", 0, 10)
	})
}

func TestAnImageThatComesAfterTheEndOfItsTaskIsNotHeld(t *testing.T) {
	run(t, func(r *rig) {
		var ended Holder
		r.Drop(&ended)
		r.mustGet("a", 1, &ended)
		r.want("a", 1, 0)
	})
}

func TestAnImageIsNotRemovedWhileItIsUnpacked(t *testing.T) {
	run(t, func(r *rig) {
		err := r.Use(r.Context(), "a", nil, func(dir string, _ bool) (bool, error) {
			err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/0.data", content, 0o600))
			r.Release(func() bool { return false })
			err = errors.Join(err, r.Prune(always, func(string) bool { return false }))
			impatient, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			if err := r.Use(impatient, "a", nil, nil); !errors.Is(err, context.DeadlineExceeded) {
				r.Errorf("a second caller gets %v, want that it waits", err)
			}
			return true, errors.Join(err, os.WriteFile(filepath.Join(dir, WholeFile), nil, 0o600))
		})
		if err != nil {
			r.Fatal(err)
		}
		r.want("a", 1, 0)
	})
}

func TestAnImageThatCannotBeDeletedIsReportedAndDoesNotCountAsFree(t *testing.T) {
	run(t, func(r *rig) {
		r.mustGet("a", 2, nil)
		obstacle := filepath.Join(r.dir, "a", WholeFile)
		if err := errors.Join(os.Remove(obstacle), os.MkdirAll(obstacle+"/x", 0o700)); err != nil {
			r.Fatal(err)
		}
		r.Release(func() bool { return false })
		r.want("a", 0, 2)
		prune := func() error { return r.Prune(time.Time{}, func(string) bool { return false }) }
		if prune() == nil {
			r.Error("nothing is reported")
		}
		if err := errors.Join(os.RemoveAll(obstacle), prune()); err != nil {
			r.Error(err)
		}
		r.want("", 0, 0)
	})
}

func TestHeldImagesStayWholeWhileOthersComeAndGo(t *testing.T) {
	run(t, func(r *rig) {
		var wg sync.WaitGroup
		for task := range 4 {
			wg.Go(func() {
				for i := range 20 {
					var h Holder
					name := fmt.Sprint((task + i) % 3)
					err := r.get(name, 2, &h)
					r.Release(func() bool { return false })
					if _, missing := os.Stat(filepath.Join(r.dir, name, "root/1.data")); err != nil || missing != nil {
						r.Error(err, missing)
					}
					r.Drop(&h)
					r.Release(func() bool { return r.freeBytes() > totalBytes-3*dc.MiB })
				}
			})
		}
		wg.Wait()
		r.Release(func() bool { return false })
		r.want("", 0, 0)
	})
}
