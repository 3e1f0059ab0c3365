package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// floor is what one caller's replicated write costs on this machine without any program: 128 bytes go over loopback to a leader, which syncs them while
// a follower does. There is no third copy, no TLS, no encoding and no state, and all of it is in one process.
func floor(_ context.Context, b *bench) error {
	follower, err := stepOf(b.tmp, nil)
	if err != nil {
		return err
	}
	defer follower.Close()
	leader, err := stepOf(b.tmp, follower)
	if err != nil {
		return err
	}
	defer leader.Close()
	var rates []float64
	for range b.rounds {
		start, n := time.Now(), 0
		for ; time.Since(start) < b.time && err == nil; n++ {
			err = exchange(leader)
		}
		rates = append(rates, float64(n)/time.Since(start).Seconds())
	}
	fmt.Printf("the floor: two synced copies over loopback, 1 caller: %.0f/s\n", middle(rates, 0.5))
	return err
}

func exchange(c net.Conn) error {
	_, err := c.Write(value)
	_, lost := io.ReadFull(c, make([]byte, len(value)))
	return errors.Join(err, lost)
}

// stepOf gives a connection whose other end answers each message when it has synced it, and next, if any, has answered. It ends when that is closed.
func stepOf(dir string, next net.Conn) (net.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	log, err := os.CreateTemp(dir, "floor")
	if err != nil {
		return nil, err
	}
	_, err = log.Write(make([]byte, floorBytes)) // syncing into new blocks costs more
	near, failed := net.Dial("tcp", l.Addr().String())
	if err = errors.Join(err, failed, log.Sync()); err != nil {
		return nil, errors.Join(err, log.Close())
	}
	far, err := l.Accept()
	if err == nil {
		go syncEach(far, next, log)
	}
	return near, err
}

const floorBytes = 1 << 20

func syncEach(c, next net.Conn, log *os.File) {
	defer c.Close()
	defer log.Close()
	message := make([]byte, len(value))
	for at := 0; ; at = (at + len(message)) % floorBytes {
		_, err := io.ReadFull(c, message)
		if err == nil && next != nil {
			_, err = next.Write(message)
		}
		if err == nil {
			_, err = log.WriteAt(message, int64(at))
		}
		if err = errors.Join(err, unix.Fdatasync(int(log.Fd()))); err == nil && next != nil {
			_, err = io.ReadFull(next, message)
		}
		if err == nil {
			_, err = c.Write(message)
		}
		if err != nil {
			return
		}
	}
}
