package topicfs

import (
	"bytes"
	"errors"
	"os"

	"missingos/srv/dc"
)

// A splitWrite repeats an error that the kernel has hidden. The kernel sends a large write(2) in parts, and if any but
// the first fails, the call only returns a short count. The writer then sends the rest again. Taking that would publish
// the end of a refused message, or repeat one whose outcome is unknown.
type splitWrite struct {
	mayGoOn bool   // the last write was large enough to be a part that others follow
	refused []byte // the part that has failed, if it was the last write
	err     error  // of that
}

// repeated returns the error of the last write if data is the same again. It does so once, since the writer sees this.
func (s *splitWrite) repeated(data []byte) error {
	refused, err := s.refused, s.err
	s.refused, s.err = nil, nil
	if err != nil && bytes.HasPrefix(data, refused) {
		return err
	}
	return nil
}

// note is told the outcome of a write.
func (s *splitWrite) note(data []byte, err error) {
	if s.mayGoOn && (errors.Is(err, dc.TooLarge) || errors.Is(err, dc.Invalid) || errors.Is(err, dc.Unavailable)) {
		s.refused, s.err = bytes.Clone(data), err
	}
	s.mayGoOn = err == nil && len(data) > dc.MiB-os.Getpagesize()
}
