package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// start runs a row's driver, and returns when it has opened its data or failed.
func (c *cluster) start(ctx context.Context, r *row, as role, at site, dir string) *program {
	p := &program{ctx: ctx, silence: c.silence}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		p.fail(died, err.Error())
		return p
	}
	defer listener.Close()
	name := c.newName()
	script := c.script(r, as, at, name, dir, listener.Addr().(*net.TCPAddr).Port)
	if at.task {
		p.process, err = c.submit(ctx, name, script)
	} else {
		p.process, err = spawn(script)
	}
	if err != nil {
		p.fail(died, err.Error())
		return p
	}
	p.connect(listener)
	return p
}

// script is both a job's spec and a script for the host. Its files are local, so that only the data is in the mount.
func (c *cluster) script(r *row, as role, at site, name, dir string, port int) string {
	mount, tmp := c.mount(at.node), filepath.Join(c.dir, "tmp")
	if at.task {
		mount, tmp = "/dc", "/tmp"
	}
	interpreter := "/usr/bin/python3"
	if filepath.Ext(r.driver) == ".js" {
		interpreter = "node"
	}
	return fmt.Sprintf(`#!/bin/bash
#dc name=%s cpu=0.01 memory=64M memory-limit=1G constraints=node==n%d
export PATH=%q TMPDIR=%q NODE_PATH=%q LD_PRELOAD=%q SILENCE_SECONDS=%v OPENBLAS_NUM_THREADS=1
ulimit -c 0
exec %s %q %s %q %s %s <>/dev/tcp/127.0.0.1/%d >&0 2>&0
`, name, at.node, os.Getenv("PATH")+":/usr/sbin", tmp, nodeModules, r.library, c.silence.Seconds(),
		interpreter, filepath.Join(c.drivers, r.driver), as, mount, dir, r.options, port)
}

// A child is a process group on the host.
type child struct {
	pid    int
	exited chan struct{}
	err    error
}

// spawn does not promise to reap the child: one that waits in a broken mount ends only with its cluster.
func spawn(script string) (process, error) {
	cmd := exec.Command("bash", "-c", script)
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Setpgid: true}
	err := cmd.Start()
	if err != nil {
		return nil, err
	}
	c := &child{pid: cmd.Process.Pid, exited: make(chan struct{})}
	go func() {
		c.err = cmd.Wait()
		c.kill() // the servers and tools that it has left
		close(c.exited)
	}()
	return c, nil
}

func (c *child) wait(ctx context.Context) error {
	select {
	case <-c.exited:
		return c.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *child) kill() {
	select {
	case <-c.exited: // its id may be another's by now
	default:
		_ = syscall.Kill(-c.pid, syscall.SIGKILL) // the group may be empty
	}
}

// A job is the directory of a job with one task.
type job string

func (c *cluster) submit(ctx context.Context, name, spec string) (process, error) {
	jobs := filepath.Join(c.mount(1), "jobs")
	_, err := command(ctx, c.silence, spec, "dd", "bs=64k", "iflag=fullblock", "status=none", "of="+jobs+"/new")
	if err != nil {
		return nil, err
	}
	return job(filepath.Join(jobs, name)), nil
}

func (j job) wait(ctx context.Context) error {
	out, err := command(ctx, time.Hour, "", "cat", string(j)+"/wait")
	if err == nil && out != "succeeded" {
		return errors.New(strings.ReplaceAll(out, "\n", ": "))
	}
	return err
}

// kill fails for a job that has ended, and on a broken cluster, whose end stops the task.
func (j job) kill() {
	_, _ = command(context.Background(), 10*time.Second, "kill\n", "dd", "status=none", "of="+string(j)+"/ctl")
}

// command returns a program's output. It returns after the timeout even if the program cannot be killed.
func command(ctx context.Context, timeout time.Duration, input string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin, cmd.WaitDelay = strings.NewReader(input), 5*time.Second
	var out []byte
	exit := make(chan error, 1)
	go func() {
		var err error
		out, err = cmd.CombinedOutput()
		exit <- err
	}()
	select {
	case err := <-exit:
		text := strings.TrimSpace(string(out))
		if err != nil {
			return text, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, text)
		}
		return text, nil
	case <-ctx.Done():
		return "", fmt.Errorf("%s: %w", strings.Join(args, " "), ctx.Err())
	}
}
