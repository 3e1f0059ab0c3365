package control

import (
	"strings"
	"testing"

	"missingos/srv/dc"
)

// FuzzSettings wants a line to be refused as invalid, or shown in a form that sets the same again.
func FuzzSettings(f *testing.F) {
	for _, args := range []string{
		"", "on", "off", "0", "2", "-1", "10", "inherit", "7d", "1h30m", "1500ms", "unlimited", "bytes 10G",
		"bytes 1025", "files 5", "files off", "1h keep 24", "1h keep", "99999999999999999999",
		"4+2", "4+1", "8+3 after 0s", "2+2 after 1500us", "4+2 after", "4+2 after -1s",
	} {
		f.Add(args)
	}
	f.Fuzz(func(t *testing.T, args string) {
		for _, s := range settings {
			change, err := s.parse(strings.Fields(args))
			if err != nil {
				if dc.KindOf(err) != dc.Invalid {
					t.Errorf("%s %s: %v", s.name, args, err)
				}
				continue
			}
			for _, line := range s.show(change) {
				if again, err := s.parse(strings.Fields(line)); err != nil || again != change {
					t.Errorf("%s %s is shown as %q, which gives %+v, %v", s.name, args, line, again, err)
				}
			}
		}
	})
}
