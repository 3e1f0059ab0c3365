package consensus

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// applyWatched has a group of one apply an entry with apply. It returns the error for which the host would have ended
// the process meanwhile. apply must return once ended is closed.
func applyWatched(t *testing.T, timing Timing, apply func(ended <-chan struct{})) (fatal error) {
	ended := make(chan struct{})
	host := NewHost(HostConfig{Node: 1, LogDir: t.TempDir(), Timing: timing, Fatal: func(err error) {
		fatal = err
		close(ended)
	}})
	defer host.Close(t.Context())
	machine := &journal{}
	g, err := host.Open(GroupConfig{ID: 1, Dir: t.TempDir(), Machine: machine, Bootstrap: []dc.NodeID{1}})
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, g.IsLeader)
	applied := make(chan struct{})
	machine.mu.Lock()
	machine.applied = func() { apply(ended); close(applied) }
	machine.mu.Unlock()
	_, _ = g.Propose(t.Context(), []byte("slow")) // the replica stops leading meanwhile
	<-applied
	select {
	case <-ended:
		return fatal
	default:
		return nil
	}
}

var impatient = Timing{
	Heartbeat: fast.Heartbeat, Commit: fast.Commit, StallSilent: 300 * time.Millisecond, StallFatal: 3 * time.Second,
}

func TestAHungDiskEndsTheProcess(t *testing.T) {
	err := applyWatched(t, impatient, func(ended <-chan struct{}) {
		select {
		case <-ended:
		case <-time.After(time.Minute):
		}
	})
	if err == nil || !strings.Contains(err.Error(), "the disk hangs") {
		t.Errorf("the process ends with %v", err)
	}
}

func TestAnApplyThatLacksProcessorTimeIsNoHungDisk(t *testing.T) {
	if _, ok := readProcessorUse(); !ok {
		t.Skip("the kernel does not count how long threads wait")
	}
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		t.Fatal(err)
	}
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	rival := exec.Command("sh", "-c", "while :; do :; done")
	rival.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := rival.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = rival.Process.Kill(), rival.Wait() }()
	if err := unix.SchedSetaffinity(rival.Process.Pid, &one); err != nil {
		t.Fatal(err)
	}
	starve := func(<-chan struct{}) {
		runtime.LockOSThread() // the thread ends with the group's goroutine, and its settings with it
		if err := unix.SchedSetaffinity(0, &one); err != nil {
			t.Error(err)
		}
		own, _ := unix.Getpriority(unix.PRIO_PROCESS, 0) // 20 less the nice value
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, 20-own+10); err != nil {
			t.Error(err)
		}
		for began := time.Now(); time.Since(began) < impatient.StallFatal+time.Second; {
		}
	}
	if err := applyWatched(t, impatient, starve); err != nil {
		t.Errorf("the process ends with %v", err)
	}
}

func TestOnlyTimeWithAProcessorCountsTowardsAHang(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name   string
		paused time.Duration
		use    processorUse
		want   time.Duration
	}{
		{"an idle process", 0, processorUse{ran: s / 10}, 20 * s},
		{"an idle one on an overloaded machine", 0, processorUse{ran: s / 100, waited: s}, 19 * s},
		{"a busy one on a busy machine", 0, processorUse{ran: 40 * s, waited: 80 * s}, 20 * s},
		{"one starved thread", 0, processorUse{ran: s, waited: 19 * s}, s},
		{"many starved threads", 0, processorUse{ran: 10 * s, waited: 190 * s}, s},
		{"a stopped process", 18 * s, processorUse{}, 2 * s},
		{"a starved one whose watch is late too", 10 * s, processorUse{ran: s, waited: 19 * s}, s},
		{"threads have ended", 0, processorUse{ran: -s, waited: -s}, 20 * s},
	} {
		if got := withProcessor(20*s, c.paused, c.use).Round(time.Millisecond); got != c.want {
			t.Errorf("%s: %v of 20 s count, want %v", c.name, got, c.want)
		}
	}
}
