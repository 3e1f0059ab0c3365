package datafs

import (
	"context"
	"errors"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A staleFile has lost something under an earlier daemon. Its handles from that time fail.
type staleFile struct {
	Below uint64 // their sequence numbers are lower
	Cause staleCause
}

// A staleCause is stored, so add new ones at the end.
type staleCause uint16

const (
	staleWrites staleCause = iota
	staleTied
	staleLocks
	staleLate
	staleWriteback // of a directory, it holds for the files in its tree
)

var staleCauses = []string{
	staleWrites: "the node's daemon ended before it had published the writes to the file",
	staleTied:   "the node's daemon ended while the file had a lock or a fencing token, which is lost",
	staleLocks:  "this node lost its locks on the file or its delegation, and its unpublished writes too",
	staleLate:   "the node's locks on the file ended during a restart of its daemon",

	staleWriteback: "the node may have lost changes with write-back while the file was open",
}

func (s staleFile) refusal(ino file.Ino) error {
	return dc.Errorf(dc.Stale, "use", ino.String(), "%s; open it again", staleCauses[int(s.Cause)%len(staleCauses)])
}

func (s staleFile) mark(ino file.Ino) marks.Mark {
	return marks.Mark{Kind: markStale, Flags: uint16(s.Cause), Job: s.Below, Value: uint64(ino)}
}

func (f *FS) isStale(ino file.Ino, fh uint64) bool { return sequenceOf(fh) < f.stale[ino].Below }

// makeStale comes before the first request.
func (f *FS) makeStale(ino file.Ino, s staleFile) {
	if f.stale == nil {
		f.stale = map[file.Ino]staleFile{}
	}
	if was := f.stale[ino]; s.Below > was.Below || s.Below == was.Below && s.Cause < was.Cause {
		f.stale[ino] = s
	}
}

// makeFailedTreesStale comes before the first request. The handles stay stale when the loss is acknowledged.
func (f *FS) makeFailedTreesStale() {
	if service := f.failures; service != nil {
		for _, tree := range service.FailedInodes() {
			f.makeStale(tree, staleFile{f.first, staleWriteback})
		}
	}
}

// markWritebackLoss keeps the present handles of a file stale after a crash.
func (f *FS) markWritebackLoss(ino file.Ino) {
	f.mu.Lock()
	stale := staleFile{f.last + 1, staleWriteback}
	f.mu.Unlock()
	_, _ = f.losses.table.Load().Put(0, stale.mark(ino)) // or they are stale only while the tree has failed
}

// checkCommitted returns dc.Stale if write-back has lost changes in the tree of a file since fh was opened.
func (f *FS) checkCommitted(ctx context.Context, ino file.Ino, fh uint64) error {
	possible := false
	for _, s := range f.stale {
		possible = possible || s.Cause == staleWriteback && sequenceOf(fh) < s.Below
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
			return f.stale[a.Ino].refusal(ino)
		case a.Settings.Writeback != file.Inherited:
			return nil
		}
	}
	return nil
}

// resumeMarks takes in what earlier daemons have marked of the node's own mount. replaced must be called when the
// resumed handles have marks of their own.
func (f *FS) resumeMarks(planned bool) (replaced func()) {
	left := f.losses.takeMountMarks()
	for _, m := range left {
		if m.Kind == markStale {
			f.makeStale(file.Ino(m.Value), staleFile{m.Job, staleCause(m.Flags)})
		} else if m.Kind == markTied && !planned {
			f.makeStale(file.Ino(m.Value), staleFile{f.first, staleTied})
		}
	}
	if !planned {
		for _, id := range f.losses.earlierWith(flagHost | flagFragile) {
			f.losses.end(id, lostDescriptor)
		}
	}
	return func() {
		table := f.losses.table.Load()
		for ino, s := range f.stale {
			if f.forgotten(ino) {
				delete(f.stale, ino)
			} else if _, err := table.Put(0, s.mark(ino)); err != nil {
				return // the next daemon goes by the old marks
			}
		}
		for slot := range left {
			table.Remove(slot)
		}
	}
}

func (l *losses) takeMountMarks() map[marks.Slot]marks.Mark {
	l.mu.Lock()
	defer l.mu.Unlock()
	left := l.ofMount
	l.ofMount = nil
	return left
}
