package data_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
)

func TestANodeThatDeletesSlowlyKeepsNoOtherFromIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		c := datatest.New(t, 3, datatest.Over(l.connect))
		a := create(t, c, "f")
		l.set(fault{from: 1, delay: time.Second}, 1) // the leader's orders to the first node, which has new garbage whenever it is done
		for range 200 {
			write(t, c, 2, a.Ino, 0, []byte("over and over"))
			time.Sleep(100 * time.Millisecond)
		}
		if got := c.Store(3).Stats().Blocks; got > 50 {
			t.Errorf("the last node has %d blocks, of which one is wanted", got)
		}
	})
}
