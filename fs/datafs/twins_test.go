package datafs_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

func TestAStoreToALargeMappingUndoesNoOtherWrite(t *testing.T) { // not parallel: a fork's close would publish
	const size, shared, own = 80 * dc.MiB, 80*dc.MiB - 2, 79 * dc.MiB
	for _, spill := range []bool{true, false} {
		t.Run(fmt.Sprint("spill ", spill), func(t *testing.T) {
			a, b := twoMounts(t)
			if !spill {
				t.Setenv("TMPDIR", "/nonexistent")
			}
			write(t, a+"/f", "")
			check(t, os.Truncate(a+"/f", size))
			store := child(t, storePath+"="+a+"/f")
			store("")
			other := open(t, b+"/f", unix.O_RDWR, 0)
			syncAt(t, other, "B", 0)
			if got := store(fmt.Sprint("load ", own, " sync")); !strings.HasSuffix(got, "<nil>\n") {
				t.Errorf("a store to a page that nobody else has changed: %s", got)
			}
			check(t, pwrite(other, "B", 1)) // it takes the file back
			const beside = shared - 4096
			store("load")
			check(t, pwrite(open(t, a+"/f", unix.O_RDWR, 0), "A", own+10))
			if got := store(fmt.Sprint(own+1, " sync")); !strings.HasSuffix(got, "<nil>\n") {
				t.Errorf("a store to a page that only this node has written: %s", got)
			}
			check(t, pwrite(other, "B", 2))
			store(fmt.Sprint("load ", beside, " ", shared))
			syncAt(t, other, "B", shared+1)
			answer, end := store("sync"), make([]byte, 2)
			_, err := unix.Pread(other, end, shared)
			check(t, err)
			refused := !strings.HasSuffix(answer, "<nil>\n")
			if string(end) != "SB" && (spill || !refused || end[1] != 'B') {
				t.Errorf("the file ends in %q, and msync returns %s", end, answer)
			}
			store("sync")
			for _, off := range []int64{own, own + 1, beside} {
				if _, err := unix.Pread(other, end[:1], off); err != nil || end[0] != 'S' {
					t.Errorf("the store at %d reads %q, %v", off, end[:1], err)
				}
			}
		})
	}
}
