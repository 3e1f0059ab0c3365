package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"missingos/srv/dc/account"
	"missingos/srv/dc/retry"
)

// slowDownBy is how much the pause between two polls grows when the provider asks for that (RFC 8628, section 3.5).
const slowDownBy = 5 * time.Second

// loginAtProvider runs the device flow. The leader of meta talks to the provider, so no token passes this node.
func loginAtProvider(
	ctx context.Context, env *Env, file, user string, o *loginOptions,
) (none account.Session, _ error) {
	flow, err := askLoginJSON[account.DeviceFlow](env, file, []byte("oidc\n"))
	if err != nil {
		return none, err
	}
	expires := time.Now().Add(time.Duration(flow.ExpiresIn) * time.Second)
	poll := fmt.Appendln(nil, "oidc", flow.DeviceCode, "user="+user, o.words())
	// The first poll has the options checked before the user goes to any trouble.
	answer, err := askLoginJSON[account.DeviceAnswer](env, file, poll)
	if err != nil {
		return none, err
	}
	fmt.Fprintf(env.Stderr, "Open this address in a browser, and enter or confirm the code %q:\n%s\n",
		flow.UserCode, flow.URL)
	for pause := time.Duration(flow.Interval) * time.Second; answer.Session == nil; {
		if answer.SlowDown {
			pause += slowDownBy
		}
		if !retry.Sleep(ctx, pause) {
			return none, ctx.Err()
		}
		if answer, err = askLoginJSON[account.DeviceAnswer](env, file, poll); err != nil {
			return none, err
		}
		if answer.Session == nil && time.Now().After(expires) {
			return none, errors.New("the code has expired; run the command again")
		}
	}
	return *answer.Session, nil
}
