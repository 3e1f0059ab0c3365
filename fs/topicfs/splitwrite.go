package topicfs

import (
	"bytes"
	"errors"
	"os"

	"missingos/srv/dc"
)

// A splitWrite follows an error that the kernel has hidden. The kernel sends a large write(2) in parts, and if any but
// the first fails, the call only returns a short count. The writer then sends the rest again, or gives the line up.
type splitWrite struct {
	mayGoOn bool   // the last write was large enough to be a part that others follow
	refused []byte // the part that has failed, until another write comes or it succeeds
	err     error  // for a repetition of that part; nil if that may be tried
}

// check is called before a write. abandoned tells that the writer has given up the line whose part has failed, so its
// start must not be joined to data.
//
// A part that was refused for good keeps failing, since taking it would publish the end of a message. One whose outcome
// is unknown fails once, so that the writer knows that it repeats the message.
func (s *splitWrite) check(data []byte) (abandoned bool, err error) {
	if s.refused == nil || len(data) == 0 {
		return false, nil
	}
	if !bytes.HasPrefix(data, s.refused) && !bytes.HasPrefix(s.refused, data) {
		*s = splitWrite{}
		return true, nil
	}
	if err = s.err; errors.Is(err, dc.Unavailable) {
		s.err = nil
	}
	return false, err
}

// note is told the outcome of a write.
func (s *splitWrite) note(data []byte, err error) {
	switch {
	case err == nil:
		*s = splitWrite{mayGoOn: len(data) > dc.MiB-os.Getpagesize()}
	case !s.mayGoOn && s.refused == nil:
	case errors.Is(err, dc.TooLarge) || errors.Is(err, dc.Invalid) || errors.Is(err, dc.Unavailable) && s.mayGoOn:
		*s = splitWrite{refused: bytes.Clone(data), err: err}
	default:
		*s = splitWrite{refused: bytes.Clone(data)}
	}
}
