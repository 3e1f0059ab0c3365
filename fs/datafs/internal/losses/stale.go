package losses

import (
	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A StaleFile has lost something under an earlier daemon. Its handles from that time fail.
type StaleFile struct {
	Below uint64 // their sequence numbers are lower
	Cause StaleCause
}

// A StaleCause is stored, so add new ones at the end.
type StaleCause uint16

// The causes.
const (
	StaleWrites StaleCause = iota
	StaleTied
	StaleLocks
	StaleLate
	StaleWriteback // of a directory, it holds for the files in its tree
)

var staleCauses = []string{
	StaleWrites: "the node's daemon ended before it had published the writes to the file",
	StaleTied:   "the node's daemon ended while the file had a lock or a fencing token, which is lost",
	StaleLocks:  "this node lost its locks on the file or its delegation, and its unpublished writes too",
	StaleLate:   "the node's locks on the file ended during a restart of its daemon",

	StaleWriteback: "the node may have lost changes with write-back while the file was open",
}

// Refusal is the error for its handles.
func (s StaleFile) Refusal(ino file.Ino) error {
	return dc.Errorf(dc.Stale, "use", ino.String(), "%s; open it again", staleCauses[int(s.Cause)%len(staleCauses)])
}

func (s StaleFile) mark(ino file.Ino) marks.Mark {
	return marks.Mark{Kind: markStale, Flags: uint16(s.Cause), Job: s.Below, Value: uint64(ino)}
}

// ResumeMount takes in what earlier daemons have marked of the node's own mount, and calls found for each stale file.
// first is as for Recover. The old marks stay until remove is called, which must follow the marks that replace them.
func (l *Losses) ResumeMount(first uint64, planned bool, found func(file.Ino, StaleFile)) (remove func()) {
	left := l.takeMountMarks()
	for _, m := range left {
		if m.Kind == markStale {
			found(file.Ino(m.Value), StaleFile{m.Job, StaleCause(m.Flags)})
		} else if m.Kind == markTied && !planned {
			found(file.Ino(m.Value), StaleFile{first, StaleTied})
		}
	}
	if !planned {
		for _, id := range l.earlierWith(flagHost | flagFragile) {
			l.End(id, LostDescriptor)
		}
	}
	return func() {
		for slot := range left {
			l.Unmark(slot)
		}
	}
}

func (l *Losses) takeMountMarks() map[marks.Slot]marks.Mark {
	l.mu.Lock()
	defer l.mu.Unlock()
	left := l.ofMount
	l.ofMount = nil
	return left
}
