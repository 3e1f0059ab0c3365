package synth

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
)

// statusText begins /proc/PID/status as the kernel does for a process with any name.
func statusText(name, format string, args ...any) caller.Status {
	name = strings.NewReplacer("\n", `\n`, `\`, `\\`).Replace(name)
	return fmt.Appendf([]byte("Name:\t"+name+"\n"), format, args...)
}

func FuzzAskedToStop(f *testing.F) {
	const interrupt, term, child = 1 << (unix.SIGINT - 1), 1 << (unix.SIGTERM - 1), 1 << (unix.SIGCHLD - 1)
	for _, masks := range [][4]uint64{
		{interrupt, 0, 0, interrupt}, {0, term, 0, 0}, {0, term, 0, term}, {term, 0, term, 0}, {child, child, 0, 0},
	} {
		f.Add("\nSigPnd:\tffffffffffffffff", masks[0], masks[1], masks[2], masks[3])
	}
	f.Fuzz(func(t *testing.T, name string, thread, shared, blocked, caught uint64) {
		askedToStop(caller.Status(name))
		want := false
		for _, signal := range []unix.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGKILL, unix.SIGTERM} {
			in := func(mask uint64) bool { return mask>>(signal-1)&1 == 1 }
			want = want || (in(thread) || in(shared)) && !in(blocked) && (!in(caught) || signal == unix.SIGINT)
		}
		s := statusText(name,
			"SigQ:\t0/9\nSigPnd:\t%016x\nShdPnd:\t%016x\nSigBlk:\t%016x\nSigIgn:\t0\nSigCgt:\t%016x\n",
			thread, shared, blocked, caught)
		if got := askedToStop(s); got != want {
			t.Errorf("%q gives %v", s, got)
		}
		if s = statusText(name, "SigPnd:\t0\n"); !askedToStop(s) {
			t.Errorf("%q lacks masks, and yet the caller is taken to wait", s)
		}
	})
}
