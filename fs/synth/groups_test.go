package synth

import (
	"os"
	"os/exec"
	"slices"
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
	status := readStatus(uint32(cat.Process.Pid))
	if got := status.groups(); !slices.Equal(got, want) || len(status.line("CapEff")) == 0 {
		t.Errorf("got %d groups and the capabilities %q, want %d and some", len(got), status.line("CapEff"), len(want))
	}
}
