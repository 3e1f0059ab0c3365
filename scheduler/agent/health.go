package agent

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

// firstCheck is when a task is checked first; from then on the pause doubles up to the interval.
const firstCheck = 50 * time.Millisecond

// dockerStartInterval is health.start-interval with docker: true, unless the spec or the image has one.
const dockerStartInterval = 5 * time.Second

// checkReady reports when the task passes, and when it has failed often enough. program is "" for the command.
func (t *task) checkReady(ctx context.Context, program string, c *jobspec.Check, report func(bool, string)) {
	if c.StartInterval == 0 && t.process.Task().Spec.Docker.Enabled {
		c = new(*c)
		c.StartInterval = min(c.Interval, dockerStartInterval)
	}
	ready, spared, excused := false, time.Now().Add(c.Grace), 0
	t.check(ctx, program, c, func(failures int, err error) {
		if err == nil {
			spared, excused = time.Time{}, 0
		} else if time.Now().Before(spared) {
			excused = failures
		}
		switch {
		case err == nil && !ready:
			ready = true
			report(true, "")
		case failures-excused == c.Failures:
			ready = false
			report(false, fmt.Sprintf("not ready: %.300v", err))
		}
	})
}

// checkAlive ends a task or a sidecar that has failed often enough.
func (t *task) checkAlive(ctx context.Context, program string, c *jobspec.Check, end func(reason string)) {
	last := time.Now()
	spared := last.Add(c.Grace)
	t.check(ctx, program, c, func(failures int, err error) {
		if !spared.IsZero() && t.suspendedSince(last) {
			spared = spared.Add(time.Since(last))
		}
		last = time.Now()
		switch {
		case err == nil:
			spared = time.Time{}
		case failures >= c.Failures && time.Now().After(spared):
			end(fmt.Sprintf("its liveness check failed %d times: %.300v", failures, err))
		}
	})
}

// check tells every result, with the failures in a row. What a paused task does not answer does not count.
func (t *task) check(ctx context.Context, program string, c *jobspec.Check, tell func(failures int, err error)) {
	unfit := func() bool { o := t.orders(); return o.as == nil || o.as.Paused || ctx.Err() != nil }
	failures := 0
	backoff := retry.Backoff{First: firstCheck, Max: c.Interval}
	startEnds := time.Now().Add(c.Grace)
	starting := c.StartInterval > 0 && c.Grace > 0
	if starting {
		backoff.Max = c.StartInterval
	}
	for backoff.Wait(ctx) {
		began := time.Now()
		if starting && !began.Before(startEnds) {
			backoff.First, backoff.Max = c.Interval, c.Interval
		}
		if unfit() || t.suspendedSince(began) {
			continue
		}
		err := t.probe(ctx, program, c)
		if unfit() || err != nil && t.suspendedSince(began) {
			continue
		}
		if failures++; err == nil {
			failures, backoff.First, backoff.Max = 0, c.Interval, c.Interval
		}
		tell(failures, err)
	}
}

// suspendedSince tells whether the task was frozen or debugged at any time from then until now.
func (t *task) suspendedSince(then time.Time) bool {
	p, ok := t.process.(interface{ SuspendedSince(time.Time) bool })
	return ok && p.SuspendedSince(then)
}

// A dialer is a Process that can connect to a port in its task's private network.
type dialer interface {
	Dial(ctx context.Context, port int) (net.Conn, error)
}

func (t *task) probe(ctx context.Context, program string, c *jobspec.Check) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if len(c.Command) > 0 {
		return t.process.Exec(ctx, &work.Exec{Command: c.Command, Program: program}, func(out *work.ExecOutput) error {
			if out.GetExit() != 0 {
				return fmt.Errorf("exit status %d", out.GetExit())
			}
			return nil
		})
	}
	job := t.process.Task()
	host, port := t.agent.node.Load().Host, job.ListenPort(job.Spec.Port(cmp.Or(c.TCP, c.GRPC, c.Port)))
	dial := new(net.Dialer).DialContext
	if inside, ok := t.process.(dialer); ok && job.Spec.Private {
		host = privateAddress
		dial = func(context.Context, string, string) (net.Conn, error) { return inside.Dial(ctx, port) }
	}
	address := net.JoinHostPort(host, fmt.Sprint(port))
	if c.TCP != "" {
		conn, err := dial(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	// The transport uses no proxy, keeps no connection, and follows no redirect.
	direct := &http.Transport{DialContext: dial, DisableKeepAlives: true, MaxResponseHeaderBytes: 64 << 10}
	if c.GRPC != "" {
		return probeGRPC(ctx, direct, address)
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+c.HTTP, nil)
	if err != nil {
		return err
	}
	answer, err := direct.RoundTrip(request)
	if err != nil {
		return err
	}
	if answer.Body.Close(); answer.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("HTTP status %d", answer.StatusCode) // the path may hold a secret
	}
	return nil
}
