package replication

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestFullNodesTakeOnlyUrgentRepairsAndPieces(t *testing.T) {
	code, err := file.ParseCode("2+2")
	if err != nil {
		t.Fatal(err)
	}
	toCode := blockOn(1, 2, 3)
	toCode.Coding.Asked = file.NewCoding(code, 0)
	full := file.Store{ForRepair: 16 * dc.MiB, ForShrink: 48 * dc.MiB}
	repaired := file.Store{ForShrink: 32 * dc.MiB}
	for name, x := range map[string]struct {
		store file.Store
		block held
		want  file.Reserve // none: there is no task
	}{
		"a second copy":               {full, blockOn(1), file.RepairReserve},
		"a third copy":                {full, blockOn(1, 2), file.NoReserve},
		"a second copy after repairs": {repaired, blockOn(1), file.NoReserve},
		"pieces after repairs":        {repaired, toCode, file.ShrinkReserve},
		"pieces without reserves":     {file.Store{}, toCode, file.NoReserve},
	} {
		c := idleCare(t, 4, 0)
		for _, s := range c.nodes {
			s.Store = x.store
		}
		if task, ok := c.planNow(x.block); ok != (x.want != file.NoReserve) || ok && task.order().Reserve != x.want {
			t.Errorf("%s: got %v with reserve %d, want reserve %d", name, ok, task.reserve, x.want)
		}
	}
}
