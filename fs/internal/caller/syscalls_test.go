package caller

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
	if flags, ok := parseCall(syscallLine(unix.SYS_OPENAT, want, 1)).Opens(); !ok || flags != want {
		t.Errorf("an open for appending gives %#x, %v", flags, ok)
	}
	for _, line := range []string{
		"", "running\n", "-1 0x7ffc0000 0x4000\n", syscallLine(unix.SYS_STATX, 1, 1), syscallLine(unix.SYS_OPENAT, 1, 0),
	} {
		if _, ok := parseCall(line).Opens(); ok {
			t.Errorf("%q is taken for an open", line)
		}
	}
}

func TestTheCallsOfAllThreadsAreRead(t *testing.T) {
	fakeProc(t, map[string]string{
		"1/task/1/comm": "", "1/syscall": "running\n",
		"1/task/2/comm": "", "2/syscall": syscallLine(unix.SYS_FUTEX, 7, 1),
	})
	calls := Calls(1)
	_, known := calls[0].Argument(0)
	check(t, "a running thread has arguments", known, false)
	value, _ := calls[1].Argument(2)
	check(t, "the other waits for 7", calls[1].Is(unix.SYS_FUTEX) && value == 7, true)
}

func FuzzOpening(f *testing.F) {
	f.Add(syscallLine(unix.SYS_OPENAT, unix.O_RDWR, 1))
	f.Fuzz(func(t *testing.T, line string) {
		if _, ok := parseCall(line).Opens(); ok && len(strings.Fields(line)) != 9 {
			t.Errorf("%q is taken for an open", line)
		}
	})
}
