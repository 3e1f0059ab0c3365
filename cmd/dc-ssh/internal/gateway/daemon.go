package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/dc/sshwire"
)

var errNoAnswer = errors.New("the cluster does not answer")

// ask makes a request to the daemon, and waits for one that restarts. It sends a command only once.
func ask[Result any](ctx context.Context, s *server, r sshwire.Request) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, daemonTimeout)
	defer cancel()
	for backoff := (retry.Backoff{First: 10 * time.Millisecond, Max: 500 * time.Millisecond}); ; {
		var reply sshwire.Reply[Result]
		sent, err := exchange(ctx, s, r, &reply)
		if err != nil {
			reply.Error, reply.Passes = "no answer from dcd: "+err.Error(), true
		}
		switch {
		case reply.Error == "":
			return reply.Result, nil
		case !reply.Passes:
			return reply.Result, errors.New(reply.Error)
		case sent && r.Command != nil:
			return reply.Result, fmt.Errorf("the command may or may not have taken effect: %s", reply.Error)
		case !backoff.Wait(ctx):
			return reply.Result, fmt.Errorf("%w: %s", errNoAnswer, reply.Error)
		}
	}
}

func exchange[Result any](
	ctx context.Context, s *server, r sshwire.Request, reply *sshwire.Reply[Result],
) (sent bool, _ error) {
	conn, err := s.dial(ctx, "unix", sshwire.DaemonSocket)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := json.NewEncoder(conn).Encode(r); err != nil {
		return true, err
	}
	return true, json.NewDecoder(conn).Decode(reply)
}
