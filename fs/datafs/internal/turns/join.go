package turns

import "missingos/fs/datafs/internal/dbindex"

// A Candidate is a connection one of whose processes is about to use a database.
type Candidate struct {
	Engine dbindex.Engine
	Index  dbindex.Header
	Data   dbindex.Header // the beginning of LMDB's data file; zeros if it has none
	First  bool           // its process has built the index
	// Isolated says that the daemon cannot drop the connection's pages, or cannot find the database's other files.
	Isolated bool
}

// Opaque tells that the layout of the database is not proved.
//
// The first user of an LMDB database writes the data file before it shares its lock, but publishes that later. So a
// newcomer that finds nothing there goes by the first user's judgement.
func (c *Candidate) Opaque() bool {
	if c.Index.Foreign(c.Engine) {
		return true
	}
	unwritten := !c.First && c.Data == dbindex.Header{}
	return c.Engine == dbindex.LMDB && !unwritten && !c.Data.IsMeta()
}

// Alone tells that the candidate cannot take turns, and so must be the only member.
func (c *Candidate) Alone() bool { return c.Isolated || c.Opaque() }

// Others are the users of a database on other connections.
type Others int

// What may be known of them.
const (
	NoOthers Others = iota
	Sharing         // they are members that take turns
	Alone           // one is a member that cannot
	Unknown         // they have the presence lock, and are no members, or not yet
)

// An Admission is the answer to a candidate.
type Admission int

// The admissions.
const (
	Admit Admission = iota
	Wait            // and ask again
	Refuse
)

// Meets decides on a candidate. late says that it has waited as long as it may. SQLite waits for the others to close
// the database, so that short uses follow each other.
func (c *Candidate) Meets(others Others, late bool) Admission {
	switch {
	case others == NoOthers, others == Sharing && !c.Alone():
		return Admit
	case late, others != Unknown && c.Engine == dbindex.LMDB:
		return Refuse
	}
	return Wait
}
