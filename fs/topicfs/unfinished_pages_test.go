package topicfs

import (
	"testing"

	"missingos/srv/dc"
)

func TestTheFirstPieceOfASplitWriteEndsNoMessageWithAnyPageSize(t *testing.T) {
	for _, page := range []int{4 * dc.KiB, 16 * dc.KiB, 64 * dc.KiB} {
		shortest := dc.MiB - page + 1 // the writer's buffer begins at the last byte of a page
		for _, rule := range []lineRule{endsWithWrite, endsWithPause} {
			w := &frameWriter{rule: rule}
			if w.ruleAfter(shortest, page) == endsWithWrite || w.ruleAfter(shortest-2, page) != endsWithWrite {
				t.Errorf("with pages of %d bytes and rule %d, pieces do not begin at %d bytes", page, rule, shortest)
			}
		}
	}
}
