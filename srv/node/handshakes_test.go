package node

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials"

	"missingos/srv/dc/retry"
)

// A slowPeer ends each handshake with err, after a time.
type slowPeer struct {
	credentials.TransportCredentials
	after time.Duration
	err   error
}

func (s *slowPeer) ClientHandshake(ctx context.Context, _ string, _ net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if !retry.Sleep(ctx, s.after) {
		return nil, nil, ctx.Err()
	}
	return nil, nil, s.err
}

func TestSlowHandshakesGetMoreTimeAndComeLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		peer := &slowPeer{}
		p := &pacedHandshakes{TransportCredentials: peer}
		for i, c := range []struct {
			after       time.Duration
			err         error
			pause, took time.Duration // the pause comes first, and has jitter
		}{
			{time.Hour, nil, 0, 3 * s}, // the peer is paused
			{time.Hour, nil, 0, 6 * s},
			{time.Hour, nil, 0, 12 * s},
			{time.Hour, nil, 0, 12 * s},
			{10 * s, nil, 0, 10 * s},
			{3*s - 1, io.EOF, 0, 3*s - 1}, // it is overloaded, and gives up
			{3 * s, io.EOF, 3 * s, 3 * s},
			{0, io.EOF, 6 * s, 0}, // it refuses
			{time.Hour, nil, 0, 3 * s},
		} {
			peer.after, peer.err = c.after, c.err
			if p.slow() != (c.pause > 0) {
				t.Errorf("before attempt %d, slow is %v", i, p.slow())
			}
			began := time.Now()
			p.awaitTurn(t.Context())
			pause := time.Since(began)
			_, _, _ = p.ClientHandshake(t.Context(), "", nil)
			if took := time.Since(began) - pause; pause < c.pause/2 || pause > c.pause*3/2 || took != c.took {
				t.Errorf("attempt %d took %v after a pause of %v, want %v after about %v", i, took, pause, c.took, c.pause)
			}
		}
	})
}
