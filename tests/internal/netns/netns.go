// Package netns gives tests network namespaces. It needs root, nsenter and ip.
package netns

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A Namespace is a network namespace without a name. It ends with its last process.
type Namespace struct {
	t   *testing.T
	PID string // of a process in it; that is all which Command and Dial need
}

// Bridge makes a namespace with a bridge, which is the first that it returns, and so many that are connected to it.
// Each has the address of its index, on the device eth0 or on the bridge.
func Bridge(t *testing.T, hosts int) []Namespace {
	hub := create(t)
	hub.Sh("ip link set lo up; ip link add name hub up type bridge; ip address add %s/24 dev hub", Address(0))
	all := []Namespace{hub}
	for i := 1; i <= hosts; i++ {
		ns := create(t)
		hub.Sh("ip link add name port%d up master hub type veth peer name eth0 netns %s", i, ns.PID)
		ns.Sh("ip link set lo up; ip address add %s/24 dev eth0; ip link set eth0 up", Address(i))
		all = append(all, ns)
	}
	return all
}

// Address is that of a namespace of [Bridge].
func Address(index int) string {
	if index == 0 {
		index = 254
	}
	return fmt.Sprint("10.77.0.", index)
}

func create(t *testing.T) Namespace {
	holder := exec.Command("cat")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	input, err := holder.StdinPipe()
	if err == nil {
		err = holder.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = input.Close(); _ = holder.Wait() })
	return Namespace{t, strconv.Itoa(holder.Process.Pid)}
}

// Command prepares a program that runs inside the namespace.
func (ns Namespace) Command(args ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--target", ns.PID, "--net"}, args...)...)
}

// Sh runs a script inside the namespace, and ends the test if that fails.
func (ns Namespace) Sh(format string, args ...any) {
	ns.t.Helper()
	script := fmt.Sprintf(format, args...)
	if out, err := ns.Command("sh", "-ec", "PATH=$PATH:/usr/sbin:/sbin; "+script).CombinedOutput(); err != nil {
		ns.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// Dial connects to a numeric TCP address from inside the namespace.
func (ns Namespace) Dial(address string, timeout time.Duration) (conn net.Conn, err error) {
	err = ns.Do(func() error {
		conn, err = net.DialTimeout("tcp", address, timeout)
		return err
	})
	return conn, err
}

// Do runs work on a thread that is inside the namespace. The sockets that work opens stay there.
func (ns Namespace) Do(work func() error) error {
	target, err := os.Open("/proc/" + ns.PID + "/ns/net")
	if err != nil {
		return err
	}
	defer target.Close()
	runtime.LockOSThread()
	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer own.Close()
	if err = unix.Setns(int(target.Fd()), unix.CLONE_NEWNET); err == nil {
		err = work()
	}
	if back := unix.Setns(int(own.Fd()), unix.CLONE_NEWNET); back != nil {
		return errors.Join(err, back) // the thread stays locked, and ends with the goroutine
	}
	runtime.UnlockOSThread()
	return err
}
