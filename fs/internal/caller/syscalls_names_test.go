package caller

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCallsByWhatTheyDoWithDirectories(t *testing.T) {
	const native, compat, uring = "0x7ffc00000000 0x401000", "0xffd00000 0xf7f00000", "0x7ffc00000000 0x0"
	for _, c := range []struct {
		number, second, third int
		where, want           string
	}{
		{unix.SYS_STATX, 1, 0, native, "walks"},
		{unix.SYS_OPENAT, 1, unix.O_RDWR, native, "walks"},
		{unix.SYS_OPENAT, 1, unix.O_CREAT, native, "changes"},
		{unix.SYS_UNLINKAT, 1, 0, native, "changes"},
		{unix.SYS_GETDENTS64, 1, 0, native, "no name"},
		{unix.SYS_UTIMENSAT, 0, 0, native, "no name"},
		{unix.SYS_UTIMENSAT, 1, 0, native, ""},
		{unix.SYS_BIND, 1, 0, native, ""},
		{unix.SYS_GETDENTS64, 1, 0, compat, ""},
		{unix.SYS_GETDENTS64, 1, 0, uring, ""},
	} {
		call, got := parseCall(fmt.Sprintf("%d 0x3 %#x %#x 0x0 0x0 0x0 %s\n", c.number, c.second, c.third, c.where)), ""
		for kind, is := range map[string]bool{
			"walks": call.OnlyWalks(), "changes": call.ChangesName(), "no name": call.UsesNoName(),
		} {
			if is {
				got += kind
			}
		}
		if got != c.want {
			t.Errorf("%v is %q, want %q", call, got, c.want)
		}
	}
}
