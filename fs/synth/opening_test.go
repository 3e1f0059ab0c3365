package synth

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func syscallLine(number, flags, counter uint64) string {
	return fmt.Sprintf("%d 0xffffff9c 0x5000 %#x 0x1b6 0x0 0x0 0x7ffc0000 %#x\n", number, flags, counter)
}

func TestOnlyAnOpenIsTakenForOne(t *testing.T) {
	const want = unix.O_WRONLY | unix.O_APPEND
	if flags, ok := parseOpening(syscallLine(unix.SYS_OPENAT, want, 1)); !ok || flags != want {
		t.Errorf("an open for appending gives %#x, %v", flags, ok)
	}
	for _, line := range []string{
		"", "running\n", "-1 0x7ffc0000 0x4000\n", syscallLine(unix.SYS_STATX, 1, 1), syscallLine(unix.SYS_OPENAT, 1, 0),
	} {
		if _, ok := parseOpening(line); ok {
			t.Errorf("%q is taken for an open", line)
		}
	}
}

func FuzzOpening(f *testing.F) {
	f.Add(syscallLine(unix.SYS_OPENAT, unix.O_RDWR, 1))
	f.Fuzz(func(t *testing.T, line string) {
		if _, ok := parseOpening(line); ok && len(strings.Fields(line)) != 9 {
			t.Errorf("%q is taken for an open", line)
		}
	})
}
