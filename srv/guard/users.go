package guard

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/rpc"
)

// Users returns the logins and jobs that the caller's node, a worker, may speak for now.
func (c *Call) Users(ctx context.Context) (users []dc.Principal, _ error) {
	logins, err := c.records.logins.fetch(ctx, c.Who.Node)
	if err != nil {
		return nil, err
	}
	placed, err := c.records.jobs.fetch(ctx, c.Who.Node)
	if err != nil {
		return nil, err
	}
	var claims []dc.Principal
	for _, l := range logins {
		claims = append(claims, rpc.PrincipalFrom(l.Principal))
	}
	for _, p := range placed {
		claims = append(claims, p.Principal())
	}
	for _, claimed := range claims {
		if who, err := c.records.Verify(ctx, c.Who.Node, claimed); err == nil {
			users = append(users, who)
		} else if dc.KindOf(err) != dc.Denied {
			return nil, err
		}
	}
	return users, nil
}
