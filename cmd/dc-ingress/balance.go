package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"time"
)

const (
	// findTimeout is how long a request looks for a task that takes a connection. That covers the restart of one.
	findTimeout = 5 * time.Second
	retryPause  = 100 * time.Millisecond
	// avoidFor is how long a task that has failed is tried only if all others have too.
	avoidFor = 2 * time.Second
	// maxSends is how often a request without side effects is sent.
	maxSends = 3
)

var errNoTask = errors.New("no task of the service is ready")

// RoundTrip sends a request to a task of its route. It tries another if the first has not seen the request, or has not
// answered one that changes nothing.
func (s *server) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	x := ctx.Value(exchangeKey{}).(*exchange)
	if x.isCall {
		return s.roundTripCall(x, r)
	}
	safe := r.Body == nil &&
		(r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions)
	for sends := 1; ; sends++ {
		// A repetition gets a new connection, since the task may be closing all its idle ones.
		usable := func(idle *connection) bool { return sends == 1 && (safe || idle.staysOpen()) }
		var c *connection
		err := s.findTask(ctx, x, func(b *backend) (err error) {
			c, err = b.connect(ctx, s.client.Load(), usable)
			return err
		})
		if err != nil {
			return nil, err
		}
		reused := !c.idleSince.IsZero()
		response, err := c.roundTrip(x, r, safe)
		if err == nil && safe && reused && response.StatusCode == http.StatusRequestTimeout {
			response.Body.Close() // some servers say that when they close an idle connection
			continue
		}
		if err == nil {
			x.announced = response.ContentLength
			if response.StatusCode == http.StatusSwitchingProtocols { // it is written past the exchange
				x.status = response.StatusCode
			}
			return response, nil
		}
		if !safe || sends == maxSends || c.answered() || ctx.Err() != nil || errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, err
		}
		c.backend.avoid()
		x.route.retries.Add(1)
	}
}

// findTask tries the route's tasks, by the latest table, until connect succeeds.
func (s *server) findTask(ctx context.Context, x *exchange, connect func(*backend) error) error {
	deadline := time.Now().Add(findTimeout)
	for last := errNoTask; ; {
		t := s.table.Load()
		if r := t.hosts[x.host].match(x.path); r != nil && r.path == x.route.path && len(r.backends) > 0 {
			b := r.pick()
			x.route, x.task = r, b.address
			err := connect(b)
			if err == nil || ctx.Err() != nil {
				return err
			}
			b.avoid()
			r.retries.Add(1)
			last = fmt.Errorf("%w: %v", errNoTask, err)
			untried := slices.ContainsFunc(r.backends, func(b *backend) bool { return !b.avoided() })
			if untried && time.Now().Before(deadline) {
				continue
			}
		}
		if time.Now().After(deadline) {
			return last
		}
		select {
		case <-t.replaced:
		case <-time.After(retryPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// pick takes the tasks in turn, and passes over those that have just failed.
func (r *route) pick() (b *backend) {
	first := r.turn.Add(1)
	for i := range uint64(len(r.backends)) {
		if b = r.backends[(first+i)%uint64(len(r.backends))]; !b.avoided() {
			break
		}
	}
	return b
}

func (b *backend) avoid() { b.avoidUntil.Store(new(time.Now().Add(avoidFor))) }

func (b *backend) avoided() bool {
	until := b.avoidUntil.Load()
	return until != nil && time.Now().Before(*until)
}
