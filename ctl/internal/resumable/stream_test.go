package resumable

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
func connectBriefly(a, b *Stream, random *rand.Rand) {
	left, right := net.Pipe()
	defer time.AfterFunc(time.Second, func() { left.Close() }).Stop()
	var both sync.WaitGroup
	for s, conn := range map[*Stream]net.Conn{a: left, b: right} {
		limited := io.LimitReader(conn, random.Int64N(1<<random.IntN(23)))
		both.Go(func() {
			_ = s.Carry(limited, conn)
			conn.Close()
		})
	}
	both.Wait()
}

func TestAStreamLosesAndRepeatsNothingWhereverItsConnectionsBreak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far, sent := New(), New(), make([]byte, 4<<20)
		_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
		var all sync.WaitGroup
		for seed := range uint64(2) { // they overlap
			all.Go(func() {
				random := rand.New(rand.NewPCG(seed, 0))
				for ended := false; !ended; _, ended = far.State() {
					connectBriefly(near, far, random)
				}
			})
		}
		all.Go(func() { _, _ = io.CopyBuffer(Writer{To: far}, &Reader{From: far}, make([]byte, 5000)) })
		all.Go(func() { _, _ = Writer{To: near}.Write(sent) })
		got := make([]byte, len(sent))
		if _, err := io.ReadFull(&Reader{From: near}, got); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("the echo differs: %v", err)
		}
		near.HangUp()
		all.Wait()
	})
}

func TestAStreamEndsOnlyWithoutAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := New(), time.Now()
		conn, _ := net.Pipe()
		time.AfterFunc(time.Hour, func() { conn.Close() })
		go func() { _ = s.Carry(conn, conn) }()
		go s.EndIfAbandoned(Timeout, io.ErrUnexpectedEOF)
		if _, err := s.Take(); err == nil || time.Since(began).Round(Timeout) != time.Hour+Timeout {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}

func TestAStreamRefusesFramesOutOfOrder(t *testing.T) {
	for _, f := range []frame{{Taken: 1}, {Number: 1, Packet: &Packet{}}} {
		if New().accept(f) == nil {
			t.Errorf("%+v was accepted", f)
		}
	}
}
