package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const nodes = 3

// local is the name of a build that is none: all nodes are one local directory.
const local = "local"

// A cluster is three daemons of one build. Their drives are in memory, so that no fsync waits.
type cluster struct {
	settings
	bin, dir string
	daemons  []int
	names    atomic.Int64
}

func startCluster(ctx context.Context, s settings, bin string) (*cluster, error) {
	dir, err := os.MkdirTemp("", "dc-released-")
	if err != nil {
		return nil, err
	}
	c := &cluster{settings: s, bin: bin, dir: dir}
	err = c.up(ctx)
	if err != nil {
		return nil, errors.Join(err, c.stop(""))
	}
	return c, nil
}

func (c *cluster) up(ctx context.Context) error {
	err := unix.Mount("dc-released", c.dir, "tmpfs", 0, "size=16g,mode=755")
	if err != nil {
		return fmt.Errorf("mount a tmpfs, which needs root: %w", err)
	}
	err = os.Mkdir(c.dir+"/tmp", 0o755)
	if err != nil {
		return err
	}
	if c.bin == local {
		return errors.Join(os.Mkdir(c.dir+"/data", 0o755), os.Mkdir(c.dir+"/kv", 0o755))
	}
	err = c.dcctl(ctx, "up", "--nodes", strconv.Itoa(nodes), "--mount", c.mount(1))
	for n := 1; n <= nodes; n++ {
		text, readErr := os.ReadFile(c.nodeFile(n, "dcd.pid"))
		var pid int
		_, scanErr := fmt.Sscan(string(text), &pid)
		err = errors.Join(err, readErr, scanErr)
		if pid > 0 {
			c.daemons = append(c.daemons, pid)
		}
	}
	return err
}

func (c *cluster) dcctl(ctx context.Context, args ...string) error {
	args = append([]string{filepath.Join(c.bin, "dcctl"), "--dir", c.dir + "/c", "local"}, args...)
	_, err := command(ctx, 2*time.Minute, "", args...)
	return err
}

func (c *cluster) nodeFile(node int, name string) string {
	return fmt.Sprintf("%s/c/n%d/%s", c.dir, node, name)
}

func (c *cluster) mount(node int) string {
	switch {
	case c.bin == local:
		return c.dir
	case node == 1:
		return c.dir + "/dc"
	}
	return c.nodeFile(node, "dc")
}

// newName returns a name for a job, a directory or a table.
func (c *cluster) newName() string { return fmt.Sprint("t", c.names.Add(1)) }

// cpu returns the processor time of the daemons so far.
func (c *cluster) cpu() (sum time.Duration) {
	for _, pid := range c.daemons {
		var t unix.Timespec
		_ = unix.ClockGettime(int32(^pid<<3|2), &t) // the clock of clock_getcpuclockid(3); health reports a death
		sum += time.Duration(t.Nano())
	}
	return sum
}

// health returns an error unless each daemon lives, and a new file can be written through its mount.
func (c *cluster) health(ctx context.Context) error {
	for i, pid := range c.daemons {
		if !c.isDaemon(pid) {
			return fmt.Errorf("the daemon of n%d has died", i+1)
		}
		_, err := command(ctx, c.silence, "x", "dd", "conv=fsync", "of="+c.mount(i+1)+"/data/"+c.newName())
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) isDaemon(pid int) bool {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	args, _ := p.CmdLine() // a zombie has none
	return strings.Contains(strings.Join(args, " "), c.dir)
}

// stop removes the cluster. It first appends the daemons' logs to the file of that name, if there is one.
func (c *cluster) stop(log string) error {
	var err error
	if c.bin != local {
		err = c.dcctl(context.Background(), "down")
	}
	for _, pid := range c.daemons {
		if c.isDaemon(pid) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
	if log != "" && c.bin != local {
		_, logErr := command(context.Background(), time.Minute, "",
			"sh", "-c", `tail -n +1 "$0"/c/n*/dcd.log >>"$1"`, c.dir, log)
		err = errors.Join(err, logErr)
	}
	_ = unix.Unmount(c.dir, unix.MNT_DETACH) // with any mount that is left below it; Remove reports a failure
	return errors.Join(err, os.Remove(c.dir))
}
