package safeguard

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// What is accepted is shown in a form that means the same.
func FuzzSettings(f *testing.F) {
	for _, seed := range []string{"bytes 10G", "bytes off", "off", "bytes 0", "files 3", "7d", "1.5s", "unlimited"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, words string) {
		parse := func(words string) (g client.Safeguards) {
			quota, quotaErr := parseQuota(words)
			trash, trashErr := parseTrash(words)
			if quotaErr == nil {
				g.QuotaBytes = *quota.QuotaBytes
			} else if trashErr == nil {
				g.Trash = *trash.Trash
			} else if !errors.Is(quotaErr, dc.Invalid) || !errors.Is(trashErr, dc.Invalid) {
				t.Fatal(quotaErr, trashErr)
			}
			return g
		}
		want := parse(words)
		_, shown, _ := strings.Cut(strings.TrimSpace(string(AppendSettings(nil, want))), " ")
		if got := parse(shown); got != want {
			t.Errorf("%q is shown as %q: got %v, want %v", words, shown, got, want)
		}
	})
}
