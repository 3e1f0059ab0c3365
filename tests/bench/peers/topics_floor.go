package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/pki"
)

// topicsFloor is what this machine allows topics without any program, all in one process.
func topicsFloor(_ context.Context, b *bench) error {
	id, err := pki.LoadIdentity(b.stores[0].(*missing).cluster.NodeDir(1))
	if err != nil {
		return err
	}
	var rates, took []float64
	for range b.rounds {
		rate, failed := threeCopies(b, id)
		latency, lost := pacedExchange(b.tmp)
		if err := errors.Join(failed, lost); err != nil {
			return err
		}
		rates, took = append(rates, rate/dc.KiB), append(took, latency)
	}
	fmt.Printf("the floor: 1 KiB, %d at once, over TLS to three synced copies: %.0f/s; two synced copies, %s apart, p50: %.0f µs\n",
		batchMessages, middle(rates, 0.5), latencyApart, middle(took, 0.5))
	return nil
}

// pacedExchange is the floor of one caller who pauses as the trial of latency does, in microseconds.
func pacedExchange(dir string) (float64, error) {
	follower, err := stepOf(dir, nil)
	if err != nil {
		return 0, err
	}
	defer follower.Close()
	leader, err := stepOf(dir, follower)
	if err != nil {
		return 0, err
	}
	defer leader.Close()
	var took []float64
	for len(took) < latencyMessages && err == nil {
		time.Sleep(latencyApart)
		start := time.Now()
		err = exchange(leader)
		took = append(took, float64(time.Since(start).Microseconds()))
	}
	return middle(took, 0.5), err
}

const floorBatchBytes = batchMessages * dc.KiB

// threeCopies gives the bytes a second that go to a leader and on to two followers, each of which appends them to one file and syncs it. Nothing is
// answered, so nobody waits; nothing is encoded or checksummed.
func threeCopies(b *bench, id *pki.Identity) (float64, error) {
	var g errgroup.Group
	first, err1 := copyOf(&g, b.tmp, id)
	second, err2 := copyOf(&g, b.tmp, id)
	if err := errors.Join(err1, err2); err != nil {
		return 0, err
	}
	leader, err := copyOf(&g, b.tmp, id, first, second)
	if err != nil {
		return 0, err
	}
	start, sent := time.Now(), 0
	for ; time.Since(start) < b.time && err == nil; sent += floorBatchBytes {
		_, err = leader.Write(noise[:floorBatchBytes])
	}
	err = errors.Join(err, leader.CloseWrite(), g.Wait())
	return float64(sent) / time.Since(start).Seconds(), errors.Join(err, leader.NetConn().Close())
}

// copyOf gives a connection whose other end, in g, passes each batch on and syncs it, until that ends.
func copyOf(g *errgroup.Group, dir string, id *pki.Identity, next ...*tls.Conn) (*tls.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	far, err := l.Accept()
	if err != nil {
		return nil, errors.Join(err, near.Close())
	}
	g.Go(func() error {
		defer far.Close()
		for _, c := range next {
			defer c.Close()
		}
		return appendEach(tls.Server(far, id.Server(func(dc.NodeID) error { return nil })), dir, next)
	})
	return tls.Client(near, id.Client(id.Node)), nil
}

func appendEach(c io.Reader, dir string, next []*tls.Conn) error {
	log, err := os.CreateTemp(dir, "floor")
	if err != nil {
		return err
	}
	defer log.Close()
	for batch := make([]byte, floorBatchBytes); err == nil; {
		if _, err = io.ReadFull(c, batch); err == io.EOF {
			return nil
		}
		for _, follower := range next {
			_, lost := follower.Write(batch)
			err = errors.Join(err, lost)
		}
		_, failed := log.Write(batch)
		err = errors.Join(err, failed, unix.Fdatasync(int(log.Fd())))
	}
	return err
}
