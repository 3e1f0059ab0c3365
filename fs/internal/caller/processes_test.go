package caller

import (
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestAChildIsDescribed(t *testing.T) {
	sh := exec.Command("sh", "-c", "echo; read line")
	sh.Env = []string{"A=b"}
	input, err := sh.StdinPipe()
	must(t, err)
	output, err := sh.StdoutPipe()
	must(t, err)
	must(t, sh.Start())
	defer func() { _, _ = input.Close(), sh.Wait() }()
	_, err = output.Read(make([]byte, 1))
	must(t, err)

	self, child := uint32(os.Getpid()), uint32(sh.Process.Pid)
	process, parent, _ := StatusOf(child).Process()
	check(t, "process and parent", [2]uint32{process, parent}, [2]uint32{child, self})
	check(t, "listed", slices.Contains(Processes(), child), true)
	check(t, "among the children", slices.Contains(Children(self), child), true)
	check(t, "has children", HasOwnChildren(child), No)
	check(t, "descends", DescendsFrom(child, self), Yes)
	check(t, "the parent descends", DescendsFrom(self, child), No)
	check(t, "in the parent's process", SameProcess(child, self), No)
	check(t, "the parent's threads are", SameProcess(self, slices.Max(Threads(self))), Yes)
	check(t, "single-threaded", StatusOf(child).SingleThreaded(), Yes)
	check(t, "the parent is", StatusOf(self).SingleThreaded(), No)
	check(t, "user namespace", SharesUserNamespace(child), Yes)
	check(t, "command", Command(child), "sh")
	check(t, "argument", Arguments(child)[2], "echo; read line")
	check(t, "variable", Environment(child)[0], "A=b")
	check(t, "exiting", Exiting(child), No)
	check(t, "killed", Killed(child), No)
}

func TestTheNewestProcessIsTheLastWordOfTheLoad(t *testing.T) {
	fakeProc(t, map[string]string{"loadavg": "0.10 0.20 0.30 1/99 4242\n"})
	check(t, "id", NewestProcess(), 4242)
}
