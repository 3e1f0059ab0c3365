package jobfs

import (
	"math"
	"slices"
	"strings"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// parseSessionStart reads the first line that is written to a session.
func parseSessionStart(line []byte) (*session.Start, error) {
	s, err := strict.JSON[session.Start](line)
	hasNUL := func(word string) bool { return strings.Contains(word, "\x00") }
	switch {
	case err != nil:
		return nil, err
	case len(s.Command) == 0 && !s.Debug:
		return nil, dc.Errorf(dc.Invalid, "", "", `no "command"`)
	case s.Process != "" && !s.Debug:
		return nil, dc.Errorf(dc.Invalid, "", "", `"process" needs "debug"`)
	case slices.ContainsFunc(s.Command, hasNUL) || hasNUL(s.Term):
		return nil, dc.Errorf(dc.Invalid, "", "", `"command" and "term" cannot contain a NUL byte`)
	}
	return &s, checkSize(s.Terminal)
}

// parseSessionInput reads any later line.
func parseSessionInput(line []byte) (*session.Input, error) {
	in, err := strict.JSON[session.Input](line)
	if err != nil {
		return nil, err
	}
	return &in, checkSize(in.Resize)
}

func checkSize(s *session.Size) error {
	if max(s.GetRows(), s.GetColumns()) > math.MaxUint16 {
		return dc.Errorf(dc.Invalid, "", "", "a terminal has at most %d rows and columns", math.MaxUint16)
	}
	return nil
}
