package slurm

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// connectBriefly joins two streams by a connection that breaks after some bytes in either direction, or a second.
func connectBriefly(a, b *stream, random *rand.Rand) {
	left, right := net.Pipe()
	defer time.AfterFunc(time.Second, func() { left.Close() }).Stop()
	var both sync.WaitGroup
	for s, conn := range map[*stream]net.Conn{a: left, b: right} {
		limited := io.LimitReader(conn, random.Int64N(1<<random.IntN(23)))
		both.Go(func() {
			_ = s.carry(limited, conn)
			conn.Close()
		})
	}
	both.Wait()
}

func TestAStreamLosesAndRepeatsNothingWhereverItsConnectionsBreak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far, sent := newStream(), newStream(), make([]byte, 4<<20)
		_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
		var all sync.WaitGroup
		for seed := range uint64(2) { // they overlap
			all.Go(func() {
				random := rand.New(rand.NewPCG(seed, 0))
				for ended := false; !ended; _, ended = far.state() {
					connectBriefly(near, far, random)
				}
			})
		}
		all.Go(func() { _, _ = io.CopyBuffer(streamWriter{to: far}, &streamReader{from: far}, make([]byte, 5000)) })
		all.Go(func() { _, _ = streamWriter{to: near}.Write(sent) })
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(&streamReader{from: near}, got); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("the echo differs: %v", err)
		}
		near.hangUp()
		all.Wait()
	})
}

func TestAStreamEndsOnlyWithoutAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := newStream(), time.Now()
		conn, _ := net.Pipe()
		time.AfterFunc(time.Hour, func() { conn.Close() })
		go func() { _ = s.carry(conn, conn) }()
		go endIfAbandoned(s, resumeTimeout)
		if _, err := s.take(); err == nil || time.Since(began).Round(resumeTimeout) != time.Hour+resumeTimeout {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}

func TestAStreamRefusesFramesOutOfOrder(t *testing.T) {
	for _, f := range []frame{{Taken: 1}, {Number: 1, Packet: &packet{}}} {
		if newStream().accept(f) == nil {
			t.Errorf("%+v was accepted", f)
		}
	}
}
