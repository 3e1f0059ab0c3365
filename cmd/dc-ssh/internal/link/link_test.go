package link

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/sshwire"
)

// An end is one side of a connection without buffers.
type end struct {
	*io.PipeReader
	*io.PipeWriter
}

func (e end) CloseWrite() error { return e.PipeWriter.Close() }
func (e end) Close() error      { return errors.Join(e.PipeReader.Close(), e.PipeWriter.Close()) }

func connect() (a, b end) {
	a.PipeReader, b.PipeWriter = io.Pipe()
	b.PipeReader, a.PipeWriter = io.Pipe()
	return a, b
}

// A brokenChannel has received data before its connection broke. Each byte comes with an error.
type brokenChannel struct{ received io.Reader }

func (c brokenChannel) Read(p []byte) (int, error) {
	if _, err := c.received.Read(p[:1]); err != nil {
		return 0, err
	}
	return 1, io.ErrClosedPipe
}
func (brokenChannel) Write([]byte) (int, error) { return 0, io.EOF }
func (brokenChannel) CloseWrite() error         { return io.EOF }
func (brokenChannel) Close() error              { return io.EOF }

func relayBroken(received string, server Stream) {
	closed := make(chan struct{})
	close(closed)
	Relay(brokenChannel{strings.NewReader(received)}, server, closed)
}

func TestASlowServerGetsAllThatWasReceived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, server := connect()
		go relayBroken("hello", near)
		var got strings.Builder
		for err := error(nil); err == nil; _, err = io.CopyN(&got, server, 1) {
			time.Sleep(sshwire.LinkTimeout / 2)
			_, _ = io.WriteString(server, "an answer that nobody reads")
		}
		if got.String() != "hello" {
			t.Errorf("got %q", got.String())
		}
	})
}

func TestAStuckServerDoesNotKeepAClosedChannel(t *testing.T) {
	for received, want := range map[string]time.Duration{"": 0, "hello": sshwire.LinkTimeout} {
		synctest.Test(t, func(t *testing.T) {
			near, _ := connect()
			start := time.Now()
			if relayBroken(received, near); time.Since(start) != want {
				t.Errorf("with %q it ended after %v, want %v", received, time.Since(start), want)
			}
		})
	}
}

func TestAServerThatStopsReadingCanStillAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		channel, client := connect()
		near, server := connect()
		go Relay(channel, near, nil)
		go func() {
			server.PipeReader.Close()
			time.Sleep(2 * sshwire.LinkTimeout)
			_, _ = io.WriteString(server, "too large")
			server.Close()
		}()
		_, _ = io.WriteString(client, "request")
		if got, err := io.ReadAll(client); string(got) != "too large" || err != nil {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestAFailedServerClosesTheChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		channel, client := connect()
		near, server := connect()
		server.PipeWriter.CloseWithError(errors.New("reset"))
		Relay(channel, near, nil)
		if _, err := io.WriteString(client, "more"); err == nil {
			t.Error("the channel is open")
		}
	})
}
