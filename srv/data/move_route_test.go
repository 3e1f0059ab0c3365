package data_test

import (
	"testing"
	"testing/synctest"

	"missingos/srv/data/datatest"
)

func TestMoveBackByANodeThatMissedTheMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
		const slot = 1
		other := x.c.Client(3)
		first := other.GroupOf(slot)
		x.must(x.d.Move(x.ctx(), slot, 2))
		x.must(other.Move(x.ctx(), slot, first))
	})
}
