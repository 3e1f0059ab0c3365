package service

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// An idleListener is closed when its channel is.
type idleListener chan struct{}

func (l idleListener) Accept() (net.Conn, error) { <-l; return nil, net.ErrClosed }
func (l idleListener) Close() error              { close(l); return nil }
func (l idleListener) Addr() net.Addr            { return &net.TCPAddr{} }

// A listener that stayed open would leave its goroutine in the bubble, which fails the test.
func TestCallersShareAPortThatClosesAfterTheLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p trialPort
		opened := 0
		listen := func() (net.Listener, error) { opened++; return make(idleListener), nil }
		for i, pause := range []time.Duration{0, portOpenFor - 1, portOpenFor - 1, portOpenFor + 1} {
			time.Sleep(pause)
			if _, err := p.open(listen); err != nil || opened != 1+i/3 {
				t.Fatalf("call %d: %d listeners, %v", i, opened, err)
			}
		}
		p.close()
		if _, err := p.open(listen); err == nil {
			t.Error("it listens after its close")
		}
	})
}
