package dc

// A Format stands for all that one release has added to logs, states, requests and a node's directory.
type Format int

// The formats that have a gate. Every cluster may use those of 0.11 and earlier.
const (
	Format012 Format = 12 + iota
	Format013
	Format014
	Format015
	Format016
)

// Version is the release that has added f.
func (f Format) Version() Version { return Version{0, int(f), 0} }

// Formats tells which formats a cluster may use: it is the [Gate] of every release in one value. A node passes it to
// all its services. The zero value allows every format.
type Formats struct {
	check *func(Format) error // a pointer keeps the structs that hold a Formats comparable
}

// NewFormats returns the Formats that asks check. Every small write asks, so check should take no lock.
func NewFormats(check func(Format) error) Formats { return Formats{&check} }

// Check returns nil if format may be used, and otherwise an error of kind Unsupported.
func (f Formats) Check(format Format) error {
	if f.check == nil {
		return nil
	}
	return (*f.check)(format)
}

// Gate returns the gate of one format.
func (f Formats) Gate(format Format) Gate { return func() error { return f.Check(format) } }

// With returns a Formats that also refuses first, and every later format, while gate is closed.
func (f Formats) With(first Format, gate Gate) Formats {
	if gate == nil {
		return f
	}
	return NewFormats(func(format Format) error {
		if err := f.Check(format); err != nil || format < first {
			return err
		}
		return gate()
	})
}
