package caller

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestGroupsAreReadFromALongStatus(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can choose a process's groups")
	}
	want := make([]uint32, 3000)
	for i := range want {
		want[i] = uint32(1000 + i)
	}
	cat := exec.Command("cat")
	cat.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Groups: want}}
	input, err := cat.StdinPipe()
	if err == nil {
		err = cat.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = input.Close(), cat.Wait() }()
	status := StatusOf(uint32(cat.Process.Pid))
	if got := status.Groups(); !slices.Equal(got, want) || len(status.line("CapEff")) == 0 {
		t.Errorf("got %d groups and the capabilities %q, want %d and some", len(got), status.line("CapEff"), len(want))
	}
}

// statusText begins /proc/PID/status as the kernel does for a process with any name.
func statusText(name, format string, args ...any) Status {
	name = strings.NewReplacer("\n", `\n`, `\`, `\\`).Replace(name)
	return fmt.Appendf([]byte("Name:\t"+name+"\n"), format, args...)
}

func FuzzStatusIDs(f *testing.F) {
	f.Add("\nGroups:\t0\nTgid:\t1", uint32(7), uint32(6), uint32(1<<31))
	f.Fuzz(func(t *testing.T, name string, process, parent, group uint32) {
		Status(name).Groups()
		Status(name).Process()
		s := statusText(name, "Tgid:\t%d\nPid:\t3\nPPid:\t%d\nGroups:\t5 %d \nNStgid:\t4\n", process, parent, group)
		if a, b, ok := s.Process(); a != process || b != parent || ok != (process != 0) {
			t.Errorf("%q gives the process %d with the parent %d, %v", s, a, b, ok)
		}
		if got := s.Groups(); !slices.Equal(got, []uint32{5, group}) {
			t.Errorf("%q gives the groups %v", s, got)
		}
	})
}

func FuzzStatusCredentials(f *testing.F) {
	f.Add("\nUid:\t0\nCapEff:\tf", uint32(1000), uint32(100), uint32(7), uint32(0o22), uint64(1<<40))
	f.Fuzz(func(t *testing.T, name string, uid, gid, inner, umask uint32, capabilities uint64) {
		s := statusText(name, "Umask:\t%04o\nUid:\t1\t2\t3\t%d\nGid:\t1\t2\t3\t%d\nNSpid:\t9\t%d\nCapEff:\t%016x\n",
			umask, uid, gid, inner, capabilities)
		gotUID, gotGID, _ := s.FileIDs()
		gotInner, _ := s.InnerID()
		gotCapabilities, _ := s.Capabilities()
		check(t, "ids and umask", [4]uint32{gotUID, gotGID, gotInner, s.Umask()}, [4]uint32{uid, gid, inner, umask})
		check(t, "capabilities", gotCapabilities, capabilities)
	})
}

func FuzzProcFiles(f *testing.F) {
	f.Add("Name:\tThreads: 1\nThreads:\t12")
	f.Fuzz(func(t *testing.T, text string) {
		if got := string(Status(text).line("Threads")); strings.Contains(got, "\n") || !strings.Contains(text, got) {
			t.Errorf("field(%q) = %q, which is not part of a line", text, got)
		}
	})
}
