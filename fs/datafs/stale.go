package datafs

import (
	"context"
	"errors"

	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func (f *FS) isStale(ino file.Ino, fh uint64) bool { return sequenceOf(fh) < f.stale[ino].Below }

// makeStale comes before the first request.
func (f *FS) makeStale(ino file.Ino, s losses.StaleFile) {
	if f.stale == nil {
		f.stale = map[file.Ino]losses.StaleFile{}
	}
	if was := f.stale[ino]; s.Below > was.Below || s.Below == was.Below && s.Cause < was.Cause {
		f.stale[ino] = s
	}
}

// makeFailedTreesStale comes before the first request. The handles stay stale when the loss is acknowledged.
func (f *FS) makeFailedTreesStale() {
	if service := f.failures; service != nil {
		for _, tree := range service.FailedInodes() {
			f.makeStale(tree, losses.StaleFile{Below: f.first, Cause: losses.StaleWriteback})
		}
	}
}

// markWritebackLoss keeps the present handles of a file stale after a crash.
func (f *FS) markWritebackLoss(ino file.Ino) {
	f.mu.Lock()
	stale := losses.StaleFile{Below: f.last + 1, Cause: losses.StaleWriteback}
	f.mu.Unlock()
	_ = f.losses.MarkStale(ino, stale) // or they are stale only while the tree has failed
}

// checkCommitted returns dc.Stale if write-back has lost changes in the tree of a file since fh was opened.
func (f *FS) checkCommitted(ctx context.Context, ino file.Ino, fh uint64) error {
	possible := false
	for _, s := range f.stale {
		possible = possible || s.Cause == losses.StaleWriteback && sequenceOf(fh) < s.Below
	}
	if !possible {
		return nil
	}
	stat := func(ino file.Ino) (file.Attr, error) { return f.cfg.Service.Stat(f.node.AsDaemon(ctx), ino, 0) }
	for a, err := range file.Climb(ino, stat) {
		switch {
		case errors.Is(err, dc.Stale): // a file that outlives its directory is in no tree
			return nil
		case err != nil:
			return err
		case f.isStale(a.Ino, fh):
			return f.stale[a.Ino].Refusal(ino)
		case a.Settings.Writeback != file.Inherited:
			return nil
		}
	}
	return nil
}

// resumeMarks takes in what earlier daemons have marked of the node's own mount. replaced must be called when the
// resumed handles have marks of their own.
func (f *FS) resumeMarks(planned bool) (replaced func()) {
	removeOld := f.losses.ResumeMount(f.first, planned, f.makeStale)
	return func() {
		for ino, s := range f.stale {
			if f.forgotten(ino) {
				delete(f.stale, ino)
			} else if err := f.losses.MarkStale(ino, s); err != nil {
				return // the next daemon goes by the old marks
			}
		}
		removeOld()
	}
}
