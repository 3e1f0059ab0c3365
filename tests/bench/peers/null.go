package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"missingos/fs/nullfs"
)

// nullKindVariable makes this program serve a null FUSE mount at the path in its argument.
const nullKindVariable = "DC_BENCH_NULL"

// A nullKind says what the kernel may cache of a null FUSE server.
type nullKind string

const (
	cacheAll         nullKind = "all"
	cacheDirectories nullKind = "directories"
)

// serveNull serves until its standard input ends.
func serveNull(kind nullKind, dir string) error {
	signal.Ignore(os.Interrupt, syscall.SIGTERM)
	mount := nullfs.MountUncached
	if kind == cacheAll {
		mount = func(dir string) (func() error, error) { return nullfs.Mount(dir, time.Minute) }
	}
	unmount, err := mount(dir)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	_, err = io.Copy(io.Discard, os.Stdin)
	return errors.Join(err, unmount())
}

// mountNull starts a null FUSE server. It is a process of its own, like the servers that it is compared with.
func (b *bench) mountNull(kind nullKind) (dir string, stop func() error, err error) {
	if dir, err = os.MkdirTemp(b.tmp, "null"); err != nil {
		return "", nil, err
	}
	cmd := exec.Command("/proc/self/exe", dir)
	cmd.Env, cmd.Stderr = append(os.Environ(), nullKindVariable+"="+string(kind)), os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return "", nil, err
	}
	stop = func() error { return errors.Join(in.Close(), cmd.Wait()) }
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return "", nil, fmt.Errorf("the null FUSE server did not start: %w", errors.Join(err, stop()))
	}
	return dir, stop, nil
}
