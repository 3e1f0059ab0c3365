package keeper

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
	"missingos/srv/dc/handover"
	"missingos/tests/need"
)

func TestMain(m *testing.M) {
	if os.Args[len(os.Args)-1] == argument {
		syscall.Exit(ShimMain()) // os.Exit would sleep under the race detector
	}
	os.Exit(m.Run())
}

// A rig is a keeper with a mount that nobody serves, and of which it has the only descriptor.
type rig struct {
	*testing.T
	*Keeper
	dir   string
	mount Mount
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, dir: t.TempDir(), mount: Mount{Path: t.TempDir(), Request: []byte("init")}}
	device, err := mounts.Mount(r.mount.Path, 1<<16)
	if err != nil {
		need.Missing(t, "a way to mount FUSE ("+err.Error()+")")
	}
	defer unix.Close(device)
	r.mount.Connection, _ = mounts.ConnectionAt(r.mount.Path)
	table, err := handover.NewTable()
	r.must(err)
	defer table.Close()
	r.Keeper, err = Start([]string{"/proc/self/exe"}, r.dir, r.mount, device, table.Descriptor())
	r.must(err)
	t.Cleanup(func() {
		r.Stop()
		r.must(mounts.Remove(r.mount.Path, r.mount.Connection))
	})
	return r
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// leave leaves a value and the end of a pipe, whose other end it returns.
func (r *rig) leave() *os.File {
	var pipe [2]int
	r.must(unix.Pipe2(pipe[:], unix.O_CLOEXEC))
	state, _ := handover.New()
	state.PutDescriptor("pipe", pipe[1])
	r.must(errors.Join(handover.Put(state, "answer", 42), r.Leave(state)))
	end := os.NewFile(uintptr(pipe[0]), "pipe")
	r.Cleanup(func() { _ = end.Close() })
	return end
}

func (r *rig) attach() (*Earlier, *handover.State) {
	e, err := Find(r.dir)
	r.must(err)
	state, _ := handover.New()
	r.must(e.ReadState(state))
	return e, state
}

// awaitExit checks that the keeper ends, and what it leaves.
func (r *rig) awaitExit(mounted bool) {
	r.Helper()
	select {
	case <-r.Exited():
	case <-time.After(20 * time.Second): // less than it waits for a daemon
		r.Fatal("the keeper still runs")
	}
	if _, is := mounts.ConnectionAt(r.mount.Path); is != mounted {
		r.Errorf("mounted: got %v, want %v", is, mounted)
	}
	if left, _ := os.ReadDir(r.dir); len(left) > 0 || Runs(r.dir) {
		r.Errorf("it has left %v", left)
	}
}

func TestASuccessorGetsTheMountAndTheState(t *testing.T) {
	r := newRig(t)
	r.leave()
	if info, err := os.Stat(filepath.Join(r.dir, socketName)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket: got %v, %v", info, err)
	}
	if !Runs(r.dir) {
		t.Error("it does not run")
	}
	e, state := r.attach()
	mount, device, table, err := e.Take(state)
	r.must(err)
	defer closeAll([]int{device, table})
	answer, _ := handover.Take[int](state, "answer")
	pipe, ok := state.TakeDescriptor("pipe")
	if answer != 42 || !ok || unix.Close(pipe) != nil || string(mount.Request) != "init" || !mounts.Connected(device) {
		t.Errorf("got %d, %v, %+v", answer, ok, mount)
	}
	r.awaitExit(true)
}

func TestAStateIsGivenOutOnlyOnce(t *testing.T) {
	r := newRig(t)
	pipe := r.leave()
	e, _ := r.attach()
	r.must(e.Close())
	if n, _ := pipe.Read(make([]byte, 1)); n != 0 { // it returns when the keeper has closed the other end
		t.Error("the pipe has data")
	}
	e, state := r.attach()
	if _, ok := handover.Take[int](state, "answer"); ok {
		t.Error("the second successor got the state too")
	}
	_, device, table, err := e.Take(state)
	r.must(err)
	closeAll([]int{device, table})
}

func TestAKeeperEndsWhenNoDaemonCanCome(t *testing.T) {
	for name, c := range map[string]struct {
		crash, mounted bool
		do             func(*rig) error
	}{
		"quit":                {do: func(r *rig) error { return Quit(r.dir) }},
		"quit after a crash":  {crash: true, do: func(r *rig) error { return Quit(r.dir) }},
		"directory removed":   {do: func(r *rig) error { return os.RemoveAll(r.dir) }},
		"removed after crash": {crash: true, mounted: true, do: func(r *rig) error { return os.RemoveAll(r.dir) }},
		"unmounted":           {do: func(r *rig) error { return mounts.Unmount(r.mount.Path, true) }},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			if c.crash {
				r.must(r.conn.Close())
			} else {
				r.leave()
			}
			e, err := Find(r.dir) // it has started
			r.must(errors.Join(err, e.Close(), c.do(r)))
			r.awaitExit(c.mounted)
			if c.mounted {
				if _, err := os.ReadDir(r.mount.Path); !errors.Is(err, unix.ENOTCONN) {
					t.Errorf("got %v, want ENOTCONN", err)
				}
			}
		})
	}
}
