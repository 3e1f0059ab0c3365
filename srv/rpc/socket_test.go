package rpc

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"missingos/srv/dc"
)

func socketPair(t *testing.T) (near, far net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.Dial("tcp", l.Addr().String()); err == nil {
		far, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return newSocket(near).(*socket), newSocket(far).(*socket)
}

func TestASocketCarriesMoreThanItsBuffersHold(t *testing.T) {
	near, far := socketPair(t)
	want := make([]byte, 32*dc.MiB)
	_, _ = rand.Read(want)
	sent := make(chan error)
	go func() {
		_, err := near.Write(want)
		sent <- errors.Join(err, near.Close())
	}()
	got, err := io.ReadAll(far)
	if err = errors.Join(err, <-sent); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d of %d bytes came, or others; %v", len(got), len(want), err)
	}
}

func TestASocketFailsAsAConnectionDoes(t *testing.T) {
	near, far := socketPair(t)
	much := make([]byte, 32*dc.MiB)
	if err := near.SetDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if n, err := near.Write(much); n == len(much) || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a write that nobody reads: %d bytes, %v", n, err)
	}
	if _, err := near.Read(much); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read after the deadline: %v", err)
	}
	if err := errors.Join(near.SetDeadline(time.Time{}), far.Close()); err != nil { // with bytes unread: a reset
		t.Fatal(err)
	}
	if _, err := near.Write(much); err == nil {
		t.Error("a write to a peer that is gone succeeded")
	}
	if _, err := far.Read(much); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a read of a closed socket: %v", err)
	}
}
