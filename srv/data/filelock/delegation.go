package filelock

import (
	"slices"

	"missingos/srv/dc/file"
)

// A Delegation leaves all locks of a file to one session, which takes and gives them up without telling. The table knows what is held again when the session
// has told it, by [Table.Replace] or [Table.Claim]. See docs/design/locks.md#delegation.
type Delegation struct {
	Ino     file.Ino
	Session uint64 // 0: there is none
	ended   chan struct{}
}

// Ended is closed when the delegation has ended.
func (d Delegation) Ended() <-chan struct{} { return d.ended }

// end ends the delegation if it is a session's.
func (d *Delegation) end(session uint64) {
	if d.Session != 0 && d.Session == session {
		close(d.ended)
		*d = Delegation{}
	}
}

// Delegate delegates a file of which a session holds locks to it, unless another holds some too, or anybody waits. It tells whether the session has the delegation.
func (t *Table) Delegate(ino file.Ino, session uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[ino]
	if f == nil || len(f.queue) > 0 || slices.ContainsFunc(f.held, func(h file.Lock) bool { return h.Session != session }) {
		return false
	}
	if f.delegation.Session == 0 {
		f.delegation = Delegation{Ino: ino, Session: session, ended: make(chan struct{})}
	}
	return f.delegation.Session == session
}

// Delegation gives the delegation of a file.
func (t *Table) Delegation(ino file.Ino) (_ Delegation, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.files[ino]; f != nil {
		return f.delegation, f.delegation.Session != 0
	}
	return Delegation{}, false
}

// Delegations gives those of all files.
func (t *Table) Delegations() (all []Delegation) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.files {
		if f.delegation.Session != 0 {
			all = append(all, f.delegation)
		}
	}
	return all
}
