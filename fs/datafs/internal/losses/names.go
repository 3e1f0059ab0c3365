package losses

import (
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// CheckCopy refuses to let a thread read a file that it could not rename or link. Python's shutil.move and others
// answer any error of those calls by copying the file over the target.
func (l *Losses) CheckCopy(ino file.Ino, thread uint32) error {
	if thread == 0 || !l.has(ino, func(loss *fileLoss) bool { return loss.refusedThread == thread }) {
		return nil
	}
	return dc.Errorf(dc.Internal, "open", ino.String(), "the file has lost writes and could not be renamed or linked, "+
		"so the same thread may not copy it either; write it again, or run sync on it to accept the loss")
}

// RefuseName returns the cause of a loss that the caller has not been told of, or nil. It does not count as a report.
func (l *Losses) RefuseName(ino file.Ino, caller AttemptID, fence dc.Fence, thread uint32) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, loss := range l.files[ino] {
		deposed := !loss.fence.IsZero() && !fence.IsZero() && fence != loss.fence
		if !deposed && !l.toldByRestartLocked(loss, caller) && (loss.by == caller || !loss.reported) {
			loss.refusedThread = thread
			return loss.cause
		}
	}
	return nil
}

// Inodes lists the files that have losses.
func (l *Losses) Inodes() []file.Ino {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.files))
}
