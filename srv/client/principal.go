package client

import (
	"context"

	"missingos/srv/dc"
)

// OrSystem returns a client that shares everything with c, but sends a call without a principal as dc.System.
func (c *Client) OrSystem() *Client {
	lenient := *c
	lenient.cfg.NeedPrincipal = false
	return &lenient
}

// OrSystem is [Client.OrSystem] for the client of the meta group.
func (m *Meta) OrSystem() *Meta { return &Meta{c: m.c.OrSystem(), cache: m.cache} }

// checkPrincipal refuses a call that has no principal and needs one.
func (c *Client) checkPrincipal(ctx context.Context) error {
	if _, ok := dc.PrincipalOf(ctx); !ok && c.cfg.NeedPrincipal {
		return dc.Errorf(dc.Denied, "", "", "the call has no principal; this is a bug in dcd")
	}
	return nil
}

// own returns a context for the client's own background calls.
func (c *Client) own() context.Context {
	return dc.WithPrincipal(context.Background(), dc.System(c.cfg.Node))
}
