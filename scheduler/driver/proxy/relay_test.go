package proxy

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// connection returns both ends of one, as the proxy and a program would have them.
func connection(t *testing.T) (ours, theirs *net.TCPConn) {
	l := listen(t)
	ours = must(dial(nil, "tcp4", l.Addr().String()))
	theirs = must(l.AcceptTCP())
	for _, c := range []*net.TCPConn{ours, theirs} {
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		t.Cleanup(func() { c.Close() })
	}
	return ours, theirs
}

// flood writes until that fails.
func flood(w io.Writer) (err error) {
	for block := make([]byte, bufferBytes); err == nil; {
		_, err = w.Write(block)
	}
	return err
}

func TestAResetThatAWriteFindsIsNoEndOfTheStream(t *testing.T) {
	for _, ended := range []bool{false, true} {
		ours, theirs := connection(t)
		stream := plainLeg(ours).stream
		if ended {
			_ = theirs.CloseWrite()
			must(io.ReadAll(stream))
		}
		resetOnClose(theirs)
		theirs.Close()
		written := flood(stream)
		if _, err := io.ReadAll(stream); (err == nil) != ended {
			t.Errorf("the peer had ended its stream: %t; writing gave %v, and reading %v", ended, written, err)
		}
	}
}

func TestAClientThatOnlyWritesLearnsThatItsServerIsGone(t *testing.T) {
	a, client := connection(t)
	b, server := connection(t)
	_ = errors.Join(a.SetDeadline(time.Time{}), b.SetDeadline(time.Time{}))
	go relay(plainLeg(a), plainLeg(b), time.Millisecond)
	for full := false; !full; { // until the relay waits for the client to read
		_ = server.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		n, _ := server.Write(make([]byte, bufferBytes))
		full = n == 0
	}
	resetOnClose(server)
	server.Close()
	if err := flood(client); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}
