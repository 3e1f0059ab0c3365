package file

// A Revision identifies a state of a file's bytes.
type Revision struct {
	Version uint64
	Ctime   int64
}

// A Range is the bytes [From, To) of a file.
type Range struct{ From, To int64 }

// Revision gives the revision that the attributes belong to.
func (a Attr) Revision() Revision { return Revision{a.Version, a.Ctime} }

// SameBytes tells that nothing was written between two revisions. A write changes both fields. A change of attributes
// leaves the version, and a compaction leaves the ctime.
func (r Revision) SameBytes(other Revision) bool {
	return r.Version == other.Version || r.Ctime == other.Ctime
}
