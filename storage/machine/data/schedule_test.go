package data

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// A command that fails after it has written would stop every replica.
func TestAScheduleIsRefusedCleanlyWhileTheTrashIsLent(t *testing.T) {
	w := newWorld()
	configure := func(s file.Settings) (*command.DataResult, error) {
		c := &command.DataConfigure{Ino: uint64(file.Root), Settings: StoredSettings(s)}
		return w.do(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: c}})
	}
	res, err := configure(file.Settings{Trash: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []*command.DataCommand{
		{Op: &command.DataCommand_Spread{Spread: &command.DataSpread{Groups: 2, Dirs: file.SpreadAll}}},
		{Op: &command.DataCommand_Lend{Lend: &command.DataLend{Id: 1, Home: 1, Ino: res.Inode.Trash}}},
	} {
		if _, err := w.do(c); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := configure(file.Settings{SnapshotEvery: time.Hour, SnapshotKeep: 1}); !errors.Is(err, dc.WrongEpoch) {
		t.Errorf("got %v, want a refusal", err)
	}
}
