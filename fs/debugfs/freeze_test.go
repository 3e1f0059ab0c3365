package debugfs

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func FuzzParseFreeze(f *testing.F) {
	for _, line := range []string{"", "10m", "5", "1s 2s", "-1h"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		d, err := parseFreeze(strings.Fields(line))
		if err != nil && !errors.Is(err, dc.Invalid) {
			t.Fatalf("%q: %v", line, err)
		}
		if again, err := parseFreeze([]string{d.String()}); again != d || err != nil {
			t.Errorf("%q is %s, which is read as %s, %v", line, d, again, err)
		}
	})
}
