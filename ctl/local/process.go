package local

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/keeper"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

func (c *Cluster) pidFile(n int) string { return filepath.Join(c.NodeDir(n), "dcd.pid") }

// start runs `dcd run` for node n unless it runs already.
func (c *Cluster) start(ctx context.Context, n int, ports *reservations) error {
	if c.running(n) {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	keeper.CloseInherited() // or a child would wait for this daemon before it is started
	log, err := os.OpenFile(c.LogFile(n), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	args := append([]string{"run", "--dir", c.NodeDir(n), "--listen", c.state.Nodes[n-1].Address, "--mount", c.Mount(n)}, c.cfg.Args...)
	web, err := c.webEnvironment(n, ports)
	if err != nil {
		return fmt.Errorf("node %d: web listener: %w", n, err)
	}
	cmd := exec.Command(c.cfg.Dcd, args...)
	cmd.Env = append(os.Environ(), web...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // survives this process and its terminal
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("node %d: %w", n, err)
	}
	go func() { _ = cmd.Wait() }() // reaps it if this process outlives it
	started, err := startTime(cmd.Process.Pid)
	if err != nil {
		return c.exited(n)
	}
	c.say("node %d: pid %d, %s", n, cmd.Process.Pid, c.state.Nodes[n-1].Address)
	return os.WriteFile(c.pidFile(n), fmt.Appendf(nil, "%d %d\n", cmd.Process.Pid, started), 0o644)
}

// startTime is a process' start in clock ticks since boot: with the pid it names a process for ever. A zombie counts as ended.
func startTime(pid int) (uint64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	_, rest, ok := bytes.Cut(b, []byte(") ")) // the command's name, in parentheses, may hold spaces
	fields := strings.Fields(string(rest))
	if !ok || len(fields) < 20 {
		return 0, fmt.Errorf("pid %d: unreadable stat", pid)
	}
	if fields[0] == "Z" || fields[0] == "X" {
		return 0, fmt.Errorf("pid %d has ended", pid)
	}
	return strconv.ParseUint(fields[19], 10, 64)
}

// pid gives node n's process; ok is false if it does not run.
func (c *Cluster) pid(n int) (pid int, ok bool) {
	b, err := os.ReadFile(c.pidFile(n))
	if err != nil {
		return 0, false
	}
	var started uint64
	if _, err := fmt.Sscan(string(b), &pid, &started); err != nil {
		return 0, false
	}
	now, err := startTime(pid)
	return pid, err == nil && now == started
}

func (c *Cluster) running(n int) bool {
	_, ok := c.pid(n)
	return ok
}

func (c *Cluster) check(n int) error {
	if n < 1 || n > c.Nodes() {
		return fmt.Errorf("there is no node %d at %s (it has %d)", n, c.cfg.Dir, c.Nodes())
	}
	return nil
}

func (c *Cluster) signal(n int, sig syscall.Signal) error {
	if err := c.check(n); err != nil {
		return err
	}
	pid, ok := c.pid(n)
	if !ok {
		return fmt.Errorf("node %d is not running", n)
	}
	return syscall.Kill(pid, sig)
}

// closeInherited lets this process exit while the daemon is away. It waits only briefly, since one may be paused.
func closeInherited(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	wait := keeper.CloseInherited()
	_, _ = chans.Await(ctx, 0, func() error { wait(); return nil })
}

const closeTimeout = 3 * time.Second

// Kill ends node n's daemon as a crash would: SIGKILL. It returns when the process is gone.
func (c *Cluster) Kill(ctx context.Context, n int) error {
	closeInherited(ctx)
	if err := c.signal(n, syscall.SIGKILL); err != nil {
		return err
	}
	return c.waitGone(ctx, n)
}

// Stop ends node n's daemon cleanly: SIGTERM.
func (c *Cluster) Stop(ctx context.Context, n int) error {
	closeInherited(ctx)
	return c.stopWith(ctx, n, func() error { return c.signal(n, syscall.SIGTERM) })
}

// stopWith signals a daemon and waits for its end, also for longer than usual while it syncs disks.
func (c *Cluster) stopWith(ctx context.Context, n int, signal func() error) error {
	log, _ := os.Open(c.LogFile(n)) // without it, only the usual time
	defer log.Close()
	_, _ = log.Seek(0, io.SeekEnd)
	if err := signal(); err != nil {
		return err
	}
	for {
		err := c.waitGone(ctx, n)
		news, _ := io.ReadAll(log)
		if bytes.Contains(news, []byte("could not sync a disk")) {
			c.say("node %d could not sync a disk, so its last writes are lost; see %s", n, c.LogFile(n))
		}
		if err == nil || ctx.Err() != nil || !bytes.Contains(news, []byte("still syncing disks")) {
			return err
		}
		c.say("node %d is syncing disks", n)
	}
}

// Pause stops node n's daemon where it is, as a stalled machine would; Resume lets it go on.
func (c *Cluster) Pause(n int) error { return c.signal(n, syscall.SIGSTOP) }

// Resume undoes Pause.
func (c *Cluster) Resume(n int) error { return c.signal(n, syscall.SIGCONT) }

// Start runs node n's daemon again and waits until its mount answers. It waits only briefly for a quorum.
func (c *Cluster) Start(ctx context.Context, n int) error {
	if err := c.check(n); err != nil {
		return err
	}
	var ports reservations
	defer ports.release()
	if err := c.start(ctx, n, &ports); err != nil {
		return err
	}
	if err := c.waitFile(ctx, n, ".dc", startTimeout); err != nil {
		return err
	}
	// The quorum may need a node that the caller starts next.
	err := c.waitFile(ctx, n, ".dc/stat", quorumTimeout)
	if err != nil && ctx.Err() == nil && c.running(n) {
		c.say("node %d is running, but has no quorum yet", n)
		return nil
	} else if err != nil {
		return err
	}
	return c.waitStarted(ctx, n)
}

func (c *Cluster) waitGone(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	for c.running(n) {
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("node %d is still running after %v", n, stopTimeout)
		}
	}
	return nil
}

// Down stops all daemons: SIGTERM, then SIGKILL for what does not end, and takes away mounts that are left over.
// Doing it again, or with nothing running, is fine.
func (c *Cluster) Down(ctx context.Context) error {
	unlock, err := c.lock()
	if err != nil {
		return err
	}
	defer unlock()
	var g errgroup.Group
	for n := 1; n <= c.Nodes(); n++ {
		g.Go(func() error { return c.stopNode(ctx, n) })
	}
	err = g.Wait()
	for n := 1; n <= c.Nodes(); n++ {
		err = errors.Join(err, keeper.Quit(c.NodeDir(n)), detach(c.Mount(n)))
	}
	return err
}

func (c *Cluster) stopNode(ctx context.Context, n int) error {
	pid, ok := c.pid(n)
	if !ok {
		return nil
	}
	_ = syscall.Kill(pid, syscall.SIGCONT) // a paused daemon cannot hear
	withTasks := func() error { return syscall.Kill(pid, syscall.SIGINT) }
	if c.stopWith(ctx, n, withTasks) == nil {
		c.say("node %d stopped", n)
		return nil
	}
	if !c.running(n) {
		return nil
	}
	c.say("node %d did not stop in %v: killed; see %s", n, stopTimeout, c.LogFile(n))
	return c.Kill(context.WithoutCancel(ctx), n)
}

// detach takes away the mounts that dead daemons have left at dir. A live one is another cluster's, such as that of
// dcd.service at /dc, and stays.
func detach(dir string) error {
	for deadMount(dir) {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err == nil {
			continue
		}
		if out, err := exec.Command("fusermount3", "-uz", dir).CombinedOutput(); err != nil {
			return fmt.Errorf("cannot unmount %s: %w: %s", dir, err, bytes.TrimSpace(out))
		}
	}
	return nil
}

// deadMount tells whether dir is a FUSE mount without a daemon. A daemon that does not answer counts as alive.
func deadMount(dir string) bool {
	answer := make(chan error, 1)
	go func() {
		answer <- unix.Statx(unix.AT_FDCWD, dir, unix.AT_STATX_FORCE_SYNC, unix.STATX_MODE, &unix.Statx_t{})
	}()
	select {
	case err := <-answer:
		return errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.ECONNABORTED)
	case <-time.After(stopTimeout):
		return false
	}
}

// NodeInfo is one line of List.
type NodeInfo struct {
	N       int
	PID     int // 0 when it does not run
	Address string
	Mount   string
	Log     string
}

// List gives the nodes and their processes.
func (c *Cluster) List() []NodeInfo {
	var all []NodeInfo
	for n := 1; n <= c.Nodes(); n++ {
		pid, ok := c.pid(n)
		if !ok {
			pid = 0
		}
		all = append(all, NodeInfo{N: n, PID: pid, Address: c.state.Nodes[n-1].Address, Mount: c.Mount(n), Log: c.LogFile(n)})
	}
	return all
}
