package host

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

// testDecoder has the same bytes at every address but 0.
func testDecoder(memory []byte) decoder {
	return decoder{files: map[int]OpenFile{3: {watched: []int{8}}}, memory: func(address uint64, size int) []byte {
		if address == 0 {
			return nil
		}
		return memory[:min(size, len(memory))]
	}}
}

func TestCallsAreDecoded(t *testing.T) {
	d := testDecoder([]byte{5, 0, 0, 0, 1, 0, 0, 0, 255, 255, 255, 255, 1, 0, 0, 0})
	for _, c := range []struct {
		call int
		args string
		want Call
	}{
		{unix.SYS_PPOLL, "0x100 0x2 0x0 0x0", Call{Kind: CallPoll, Files: []int{5}}},
		{unix.SYS_PSELECT6, "0x3 0x100 0x0 0x0", Call{Kind: CallPoll, Files: []int{0, 2}}},
		{unix.SYS_PSELECT6, "0x0 0x0 0x0 0x0", Call{Kind: CallSleep}},
		{unix.SYS_EPOLL_PWAIT, "0x3 0x100 0x80 0xffffffff", Call{Kind: CallPoll, Files: []int{8}}},
		{unix.SYS_EPOLL_PWAIT, "0x3 0x100 0x80 0x10", Call{Kind: CallPoll, Files: []int{8}, Timed: true}},
		{unix.SYS_WAIT4, "0xffffffff 0x100 0x0 0x0", Call{Kind: CallChild}},
		{unix.SYS_WAIT4, "0x9 0x100 0x1 0x0", Call{}}, // WNOHANG
		{unix.SYS_WAITID, "0x1 0x9 0x100 0x4", Call{Kind: CallChild, Child: 9}},
		{unix.SYS_FUTEX, "0x100 0x189 0x5 0x0", Call{Kind: CallFutex}},
		{unix.SYS_FUTEX, "0x100 0x189 0x4 0x0", Call{}},              // the word has changed
		{unix.SYS_FUTEX, "0x100 0x0 0x5 0x0", Call{Kind: CallOther}}, // another process can wake it
		{unix.SYS_RESTART_SYSCALL, "0x100 0x80 0x5 0x200", Call{Kind: CallFutex, Timed: true}},
	} {
		line := fmt.Sprintf("%d %s 0x0 0x0 0x7ffc0 0x7f00\n", c.call, c.args)
		if diff := cmp.Diff(d.decode(line), c.want); diff != "" {
			t.Errorf("%s%s", line, diff)
		}
	}
}

func TestTheInfoOfAnEpollInstanceHasItsDescriptors(t *testing.T) {
	f := parseFileInfo([]byte("pos:\t0\nflags:\t02\nino:\t53\n" +
		"tfd:        4 events:       19 data: 0  pos:0 ino:35 sdev:f\n"))
	if f.Flags != unix.O_RDWR || f.Inode != 53 || !slices.Equal(f.watched, []int{4}) {
		t.Errorf("got %+v", f)
	}
}

func FuzzSample(f *testing.F) {
	f.Add(fmt.Sprint(unix.SYS_PSELECT6, " 0xffffffffffffffff 0x1 0x1 0x0 0x0 0x0 0x1 0x1"), []byte("tfd: 4\nino:\t1"))
	f.Fuzz(func(t *testing.T, line string, content []byte) {
		parseFileInfo(content)
		if call := testDecoder(content).decode(line); len(call.Files) > 2*maxPolled {
			t.Errorf("got %d descriptors", len(call.Files))
		}
	})
}
