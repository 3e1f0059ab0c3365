package datafs

import (
	"context"
	"io"

	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
)

// Recover learns what the previous daemon has lost from the file at path, and keeps that file for the next one. Call it
// before the first request. kill must end a task without waiting for it; [FS.Lost] then gives the reason. If the file
// cannot be written, as on a full disk, writes are published before they are acknowledged.
// Close the result last, when write-back has stopped too.
func (f *FS) Recover(path string, kill func(*work.Attempt)) (io.Closer, error) {
	table, planned, err := f.losses.Recover(path, kill, f.cfg.Inherited, f.first)
	if err != nil {
		return nil, err
	}
	if planned {
		f.done.Go(func() {
			select {
			case <-f.life.Done():
			case <-f.cfg.Inherited.Settled():
				f.losses.Settle()
			}
		})
	}
	if f.attached {
		f.losses.LoseMount()
	}
	return table, nil
}

// Lost says why an attempt of a task must count as lost with its machine, however it has exited; "" if it need not.
func (f *FS) Lost(a *work.Attempt) (reason string) { return f.losses.Ending(losses.IDOf(a)) }

// Uncommitted tells whether write-back still holds changes of an attempt of a task.
func (f *FS) Uncommitted(a *work.Attempt) bool {
	t := f.losses.Find(losses.IDOf(a))
	return t != nil && t.Defers()
}

// SaveLosses comes last in a planned restart, when write-back has stopped too. Without it, the next daemon ends the
// tasks that a crash would end.
func (f *FS) SaveLosses(next *handover.State) error { return f.losses.Save(next) }

// PrepareUnmount notes which open files are not mapped, so that their next fsync need not fail. It ends the
// waits for copies.
func (f *FS) PrepareUnmount() {
	f.stopping.Store(true)
	if f.restarting.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), dc.OpTimeout/2)
	defer cancel()
	f.recallAllStores(ctx)
	f.losses.NoteUnmapped(scanMappings)
}

// scanMappings is a losses.MappingScan.
func scanMappings() (func(file.Ino) bool, error) {
	mapped, err := mappedFiles(context.Background(), true)
	return func(ino file.Ino) bool { return mapped[ino] != nil }, err
}
