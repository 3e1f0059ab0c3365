package topic

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/storagetest"
)

func TestDroppedTopicsShareARow(t *testing.T) {
	const before, dropped = 3, 1000 // topics that 0.15 has dropped, and all
	run := storagetest.New(New())
	apply := func(c *command.TopicCommand) {
		c.Version = Version
		if _, err := run.Apply(codec.Encode(c)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range uint64(dropped) {
		drop := &command.TopicCommand_Drop{Drop: &command.TopicDrop{}}
		apply(&command.TopicCommand{Topic: 2 * (i + 1), Op: drop, PackTombstones: i >= before})
		apply(&command.TopicCommand{Op: &command.TopicCommand_Sweep{Sweep: i}})
	}
	rows := run.Copy()
	for id := uint64(1); id <= 2*dropped; id++ {
		if _, err := State(rows, id); errors.Is(err, dc.NotFound) != (id%2 == 0) {
			t.Fatalf("topic %d: %v", id, err)
		}
	}
	if dump := run.Dump(); strings.Count(dump, "\n") > before+2 {
		t.Errorf("more than the totals and the tombstones are left:\n%.1000s", dump)
	}
}
