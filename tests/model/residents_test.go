package model

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/unpolled"
)

// A resident keeps its descriptors for as long as they work, as a server does: a locked file in each tree that has
// locks, and an unlinked file. No planned restart may disturb them. After any other fault they may fail, but what
// succeeds must be right.
type resident struct {
	*world
	node    int
	locked  []*os.File
	scratch *os.File
	synced  int // the number in scratch
	// spared says that the files were opened before the first fault. Only planned restarts come before that.
	spared bool
}

func startResidents(w *world) workload {
	w.prepare("data/residents")
	w.prepare("lock/residents")
	for node := 1; node <= daemons.Nodes; node++ {
		r := &resident{world: w, node: node}
		w.spawn("residents", 500*time.Millisecond, r.step)
	}
	return workload{}
}

func (r *resident) lockedNames() []string {
	return []string{fmt.Sprint("/data/residents/n", r.node), fmt.Sprint("/lock/residents/n", r.node)}
}

func (r *resident) step(c *client) error {
	if r.scratch == nil {
		if err := r.open(); err != nil {
			r.close()
			return err
		}
	}
	err := r.use(c)
	if err == nil {
		return nil
	}
	// EIO says that the cluster was too slow to answer, which a loaded machine can cause.
	if r.spared && !r.faulted.Load() && !errors.Is(err, unix.EIO) {
		err = fmt.Errorf("a planned restart has broken a descriptor on n%d: %v", r.node, err)
	}
	r.close()
	return err
}

func (r *resident) open() error {
	r.spared = !r.faulted.Load()
	for _, name := range r.lockedNames() {
		f, err := unpolled.OpenFile(r.mount(r.node)+name, os.O_RDWR|os.O_CREATE, 0o666)
		if err != nil {
			return err
		}
		r.locked = append(r.locked, f)
		if err := flock(f, unix.LOCK_EX); err != nil {
			return err
		}
	}
	name := r.mount(r.node) + r.lockedNames()[0] + ".scratch"
	f, err := unpolled.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	r.scratch, r.synced = f, 0
	return os.Remove(name)
}

func (r *resident) close() {
	for _, f := range append(r.locked, r.scratch) {
		_ = f.Close() // it has failed already, or is nil
	}
	r.locked, r.scratch = nil, nil
}

func (r *resident) use(c *client) error {
	for i, name := range r.lockedNames() {
		taken := false
		err := withFile(r.mount(c.healthyNode())+name, os.O_RDONLY, func(f *os.File) error {
			err := flock(f, unix.LOCK_EX|unix.LOCK_NB)
			if taken = err == nil; errors.Is(err, unix.EWOULDBLOCK) {
				return nil
			}
			return err
		})
		if err != nil && !transient(err) {
			return err
		}
		if _, err = r.locked[i].WriteAt([]byte("held"), 0); err == nil {
			err = r.locked[i].Sync()
		}
		if r.note("residents", "n%d writes to %s (taken by another: %t): %v", r.node, name, taken, err); err != nil {
			return err
		} else if taken {
			return fmt.Errorf("n%d has written to %s after another had got its lock", r.node, name)
		}
	}
	text := make([]byte, 16)
	n, err := unix.Pread(int(r.scratch.Fd()), text, 0)
	if err != nil {
		return os.NewSyscallError("read the unlinked file", err)
	}
	if got, _ := strconv.Atoi(string(text[:n])); got != r.synced {
		return fmt.Errorf("the unlinked file on n%d has %q, and not %d", r.node, text[:n], r.synced)
	}
	r.synced++
	if _, err := r.scratch.WriteAt([]byte(strconv.Itoa(r.synced)), 0); err != nil {
		return err
	}
	return r.scratch.Sync()
}
