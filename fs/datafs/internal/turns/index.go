package turns

import "missingos/fs/datafs/internal/dbindex"

// Found is what the caller has found with the lock.
type Found struct {
	Header   dbindex.Header
	Remote   dbindex.Mutexes // those of [Member.HeldElsewhere] for which another member keeps a lock
	First    bool            // the index was built on this connection, which has had its pages since
	Writable bool            // the caller can change the index
}

// An Obstacle keeps a turn from beginning.
type Obstacle int

// The obstacles.
const (
	None         Obstacle = iota
	Unrepairable          // a user has died, and this member cannot make up for it
	Foreign               // the layout has turned out not to be proved, and another member was there first
)

// A Plan says how a turn begins.
type Plan struct {
	Obstacle Obstacle
	// NeedsCommit says that [Plan.Header] needs the number of the last commit in LMDB's data file.
	NeedsCommit bool

	found                     dbindex.Header
	own, remote               dbindex.Mutexes
	proved, repairs, writable bool
}

// Prepare plans a turn.
func (m *Member) Prepare(f Found) Plan {
	header, own := &f.Header, m.state.Mutexes.Own
	p := Plan{found: f.Header, own: own, remote: f.Remote, writable: f.Writable, proved: m.knows(header)}
	if !p.proved {
		if m.joined && !m.state.Opaque && header.Foreign(m.engine) {
			p.Obstacle = Foreign
		}
		return p
	}
	alive := own | f.Remote
	p.repairs = !f.First && (!header.Complete() || header.Held()&^alive != 0)
	if m.engine == dbindex.LMDB {
		p.NeedsCommit = p.repairs
		if (p.repairs || alive != 0) && (!header.Movable() || !f.Writable) {
			p.Obstacle = Unrepairable
		}
	}
	return p
}

// knows tells whether the member may interpret and change a header.
func (m *Member) knows(header *dbindex.Header) bool { return !m.state.Opaque && header.Is(m.engine) }

// Header gives the header for the turn, and tells whether it is to be written.
func (p Plan) Header(lastCommit uint64) (_ dbindex.Header, write bool) {
	header := p.found
	if !p.proved {
		return header, false
	}
	if p.repairs {
		header.Repair(lastCommit, p.own|p.remote)
	}
	header.Adopt(p.own, p.remote)
	header.SetComplete(false)
	return header, p.writable && header != p.found
}

// Show converts pages at off from what the file has to what the connection's processes see.
func (m *Member) Show(off int64, pages []byte) {
	if m.state.Damaged && off == 0 && len(pages) >= dbindex.HeaderBytes {
		(*dbindex.Header)(pages).Repair(0, 0)
	}
}

// Complete is for a turn that has ended, and of whose writes none was lost. It marks the header, and tells whether
// that is to be written, after all the other files of the database are published.
func (m *Member) Complete(header *dbindex.Header) (write bool) {
	if !m.knows(header) || m.state.OnlyReads {
		return false
	}
	header.SetComplete(true)
	return true
}

// Reopen undoes Complete for a turn that has to go on.
func (m *Member) Reopen(header *dbindex.Header) (write bool) {
	if !m.knows(header) || m.state.OnlyReads || !header.Complete() {
		return false
	}
	header.SetComplete(false)
	return true
}
