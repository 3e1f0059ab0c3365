package datafs_test

import (
	"flag"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"missingos/fs/datafs/crashtest"
	"missingos/srv/data/datatest"
)

// sized chooses between the normal and the long schedule.
func sized(normal, long int) int {
	if os.Getenv("DC_LONG") != "" {
		return long
	}
	return normal
}

// writeBackTree makes a tree with write-back, and gives its paths on both mounts. The test fails unless a uses it.
func writeBackTree(t *testing.T, a, b string) (_, _ string) {
	t.Helper()
	check(t, os.Mkdir(a+"/tree", 0o755))
	crashtest.SetWriteBack(t, a+"/tree", "on")
	t.Cleanup(crashtest.WantWriteBack(t, a))
	return a + "/tree", b + "/tree"
}

// TestWithWriteBack runs other tests again, for which two then gives a tree with write-back.
func TestWithWriteBack(t *testing.T) {
	t.Run("histories in turns", func(t *testing.T) {
		checks := flag.Lookup("rapid.checks").Value
		defer func(was string) { check(t, checks.Set(was)) }(checks.String())
		check(t, checks.Set(strconv.Itoa(sized(15, 100))))
		a, b := two(t)
		randomHistories(t, a, b, 20)
	})
	t.Run("mapped pages", func(t *testing.T) {
		other := func(tt syscallTest) bool { return !strings.Contains(tt.name, " page") }
		inWriteBackTrees(t, slices.DeleteFunc(slices.Clone(orderTests), other))
	})
	t.Run("posix", TestPosix)
	t.Run("histories", TestRandomHistoriesOfTwoMounts)
	t.Run("syscalls", TestSyscalls)
	t.Run("one file", TestRandomFileOperations)
	t.Run("holes", TestHolesAreFoundAndTakeNoRoom)
	t.Run("next call", TestEachChangeIsSeenByTheNextCallOnTheOtherNode)
	t.Run("follower", TestAFollowerSeesAppendedLinesOnce)
	t.Run("growing file", TestReadersOfAGrowingFileSeeNoZeros)
	t.Run("own writes", TestAThreadReadsItsOwnWriteWhileOthersUseThePage)
	t.Run("locked records", TestNoUpdateOfALockedRecordIsLost)
	t.Run("matrix", TestMatrix)
}

// In the plain matrix the observer's first look recalls the directory, which then has no write-back for a while.
// Here it is turned on after that look, so that the change is deferred while the observer has everything cached.
func TestWriteBackMatrixWithWarmCaches(t *testing.T) {
	t.Parallel()
	a, b := two(t, datatest.LongLeases())
	defer crashtest.WantWriteBack(t, a)()
	deferred := slices.Clone(changes)
	for i, c := range changes {
		deferred[i].make = func(t *testing.T, dir string) {
			if strings.HasPrefix(dir, a) {
				crashtest.SetWriteBack(t, dir, "on")
			}
			c.make(t, dir)
		}
	}
	matrix(t, a, b, deferred, observers)
}

// The observer's very first call comes after the change, and the whole directory may exist only in memory.
func TestWriteBackMatrixOfFirstLooks(t *testing.T) {
	t.Parallel()
	a, b := two(t, datatest.LongLeases())
	a, b = writeBackTree(t, a, b)
	var late []observer
	for _, o := range observers[:5] { // those that go by names
		late = append(late, observer{o.name, func(t *testing.T, dir string) func() string {
			changed := false
			return func() string {
				if !changed {
					changed = true
					return ""
				}
				return o.before(t, dir)()
			}
		}})
	}
	matrix(t, a, b, changes, late)
}
