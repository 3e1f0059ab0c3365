package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"missingos/srv/dc/account"
	"missingos/srv/dc/retry"
)

// slowDownBy is how much the pause between two polls grows when the provider asks for that (RFC 8628, section 3.5).
const slowDownBy = 5 * time.Second

// maxPollPause is up to where that pause doubles after failures.
const maxPollPause = time.Minute

// loginAtProvider runs the device flow. The leader of meta talks to the provider, so no token passes this node.
func loginAtProvider(
	ctx context.Context, env *Env, file, user string, o *loginOptions,
) (none account.Session, _ error) {
	flow, err := askLoginJSON[account.DeviceFlow](env, file, []byte("oidc\n"))
	if err != nil {
		return none, err
	}
	poll := fmt.Appendln(nil, "oidc", flow.DeviceCode, "user="+user, o.words())
	return awaitDeviceAnswer(ctx, env.Stderr, flow, func() (account.DeviceAnswer, error) {
		return askLoginJSON[account.DeviceAnswer](env, file, poll)
	})
}

// awaitDeviceAnswer polls until the user has answered or the code has expired.
func awaitDeviceAnswer(
	ctx context.Context, stderr io.Writer, flow account.DeviceFlow, poll func() (account.DeviceAnswer, error),
) (none account.Session, _ error) {
	expires := time.Now().Add(time.Duration(flow.ExpiresIn) * time.Second)
	// The first poll has the options checked before the user goes to any trouble.
	answer, err := poll()
	if endsLogin(err) {
		return none, err
	}
	fmt.Fprintf(stderr, "Open this address in a browser, and enter or confirm the code %q:\n%s\n",
		flow.UserCode, flow.URL)
	for pause := time.Duration(flow.Interval) * time.Second; answer.Session == nil; {
		if err != nil {
			pause = max(pause, retry.Backoff{Max: maxPollPause}.After(pause))
			fmt.Fprintf(stderr, "dcctl: %sthe provider or the cluster has failed; asking again in %v\n",
				warningPrefix, pause)
		} else if answer.SlowDown {
			pause += slowDownBy
		}
		if !retry.Sleep(ctx, pause) {
			return none, ctx.Err()
		}
		if answer, err = poll(); endsLogin(err) {
			return none, err
		}
		if answer.Session == nil && time.Now().After(expires) {
			return none, errors.Join(errors.New("the code has expired; run the command again"), err)
		}
	}
	return *answer.Session, nil
}

// endsLogin tells a refusal from a failure of the provider, which is EBUSY, or of the cluster.
func endsLogin(err error) bool {
	return err != nil && !errors.Is(err, syscall.EBUSY) && !errors.Is(err, syscall.EIO) &&
		!errors.Is(err, syscall.ETIMEDOUT)
}
