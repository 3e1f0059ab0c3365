package mounter

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

func TestAPassKeepsItsErrorUntilOneHasNone(t *testing.T) {
	untrimmable, other, err := os.Pipe()
	must(t, err)
	defer untrimmable.Close()
	defer other.Close()
	fs := &filesystem{loop: formatted(t, 16*dc.MiB), top: untrimmable}
	trimmer := &trimmer{fs: fs, changed: map[int]time.Time{}}
	trimmer.pass(t.Context())
	if got, want := trimmer.problem(), unix.ENOTTY.Error(); got != want {
		t.Errorf("the problem is %q, want %q", got, want)
	}
	must(t, fs.image.Truncate(0)) // no group is left that could fail
	clear(trimmer.changed)
	trimmer.pass(t.Context())
	if got := trimmer.problem(); got != "" {
		t.Errorf("the problem is still %q", got)
	}
}
