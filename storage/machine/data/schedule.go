package data

import (
	"math"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// Rescheduled is emitted when a schedule of snapshots is set.
type Rescheduled struct{}

func scheduleKey(dir file.Ino) []byte { return inoKey(kindTimed, dir, 0) }

// listSchedule keeps the row by which a leader finds a directory's schedule, which is among its settings.
func (o *operation) listSchedule(dir *command.DataInode, change *command.DataSettings) {
	switch every := change.GetSnapshotEveryNs(); {
	case every > 0:
		o.tx.Set(scheduleKey(inoOf(dir)), nil)
		o.tx.Emit(Rescheduled{})
	case every < 0:
		o.tx.Delete(scheduleKey(inoOf(dir)))
	}
}

// Scheduled lists the group's directories that have a schedule of snapshots.
func Scheduled(rd storage.Reader) []file.Ino { return inosOf(rd, kindTimed, 0, math.MaxInt) }
