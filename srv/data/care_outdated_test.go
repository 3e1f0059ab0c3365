package data_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
)

func TestACountOfBlocksIsOutdatedByAWriteAndThenRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3, datatest.Care(-1))
		expect := func(blocks uint64, mayBeOutdated bool) {
			t.Helper()
			st, err := c.Client(1).Care(as(t, 1))
			if err != nil || st.Outdated && !mayBeOutdated || !st.Outdated && st.Blocks != blocks {
				t.Fatalf("with %d blocks the status is %v, %v", blocks, st, err)
			}
		}
		time.Sleep(5 * time.Second)
		expect(0, false)
		write(t, c, 1, create(t, c, "f").Ino, 0, []byte("x"))
		expect(1, true)
		time.Sleep(time.Second)
		expect(1, false)
	})
}
