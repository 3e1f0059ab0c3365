// Delay runs a benchmark in a network namespace of its own, in which chosen TCP ports of the loopback have a longer
// round trip. It needs root and ip(8).
//
//	delay 1ms bin/bench-peers -only mount
//
// The benchmark chooses the ports with package delayed. Their packets are routed to a TUN device, and this program
// writes each back after half the round trip. That needs no netem in the kernel, and the servers keep their addresses.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/bench/internal/delayed"
)

const (
	deviceName   = "delay"
	packetBytes  = 65535
	queuePackets = 4096
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "delay:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: delay ROUND-TRIP COMMAND [ARGUMENT...]")
	}
	roundTrip, err := time.ParseDuration(args[0])
	if err != nil {
		return err
	}
	runtime.LockOSThread() // the namespace belongs to this thread and its children
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("a network namespace needs root: %w", err)
	}
	device, err := openDevice()
	if err := errors.Join(err, os.Setenv(delayed.Variable, args[0])); err != nil {
		return err
	}
	packets := make(chan packet, queuePackets)
	go receive(device, roundTrip/2, packets)
	go deliver(device, packets)
	measured, err := measure()
	if err != nil {
		return err
	}
	fmt.Println("median round trip between nodes:", measured.Round(10*time.Microsecond))
	return runCommand(args[1:])
}

// openDevice makes the device, and lets rules with the priority delayed.Table take local traffic to it.
func openDevice() (*os.File, error) {
	request, err := unix.NewIfreq(deviceName)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	for setting, value := range map[string]string{"route_localnet": "1", "accept_local": "1", "rp_filter": "0"} {
		for _, name := range []string{"all", deviceName} {
			err = errors.Join(err, os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/"+setting, []byte(value), 0))
		}
	}
	return os.NewFile(uintptr(fd), deviceName), errors.Join(err, delayed.IP(
		"link set lo up",
		fmt.Sprint("link set dev ", deviceName, " up mtu ", packetBytes, " txqueuelen ", queuePackets),
		"route add default dev "+deviceName+" src 127.0.0.1 table "+delayed.Table,
		"rule add priority 1000 table local",
		"rule delete priority 0"))
}

type packet struct {
	data []byte
	due  time.Time
}

// hurry gives the caller a thread that wakes on time, also while the benchmark keeps all processors busy.
func hurry() {
	runtime.LockOSThread()
	if err := unix.SchedSetAttr(0, &unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1}, 0); err != nil {
		fmt.Fprintln(os.Stderr, "delay: packets may be late under load, for lack of real-time priority:", err)
	}
}

func receive(device *os.File, delay time.Duration, packets chan<- packet) {
	hurry()
	buffer := make([]byte, packetBytes)
	for {
		n, err := device.Read(buffer)
		if err != nil {
			panic(err)
		}
		packets <- packet{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
	}
}

func deliver(device *os.File, packets <-chan packet) {
	hurry()
	for p := range packets {
		for wait := time.Until(p.due); wait > 0; wait = time.Until(p.due) {
			_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(wait))), nil) // time.Sleep rounds up to a millisecond
		}
		if _, err := device.Write(p.data); err != nil {
			panic(err)
		}
	}
}

// measure sends a byte back and forth over a delayed port.
func measure() (time.Duration, error) {
	const address = "127.0.0.1:7" // below the ports that the kernel hands out, since the rule stays
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return 0, err
	}
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			_, _ = io.Copy(conn, conn) // the other end sees a failure
		}
	}()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	if err := errors.Join(delayed.Add(address), conn.SetDeadline(time.Now().Add(time.Minute))); err != nil {
		return 0, err
	}
	times, one := make([]time.Duration, 101), make([]byte, 1)
	for i := range times {
		start := time.Now()
		if _, err := conn.Write(one); err != nil {
			return 0, err
		}
		if _, err := conn.Read(one); err != nil {
			return 0, err
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}

// runCommand passes signals on, because the command needs the network to stop its servers.
func runCommand(args []string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, unix.SIGTERM)
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s) // it may have ended
		}
	}()
	return cmd.Wait()
}
