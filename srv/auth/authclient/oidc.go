package authclient

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
)

// atProvider runs a step for which the leader waits for the provider, as the daemon. An attempt gets all the time that
// is left: a second one could find its code used up.
func (c *Client) atProvider(ctx context.Context, call Call) error {
	if err := c.formats().Check(dc.Format013); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.asDaemon(ctx), dc.OpTimeout)
	defer cancel()
	return c.Mutate(ctx, func(_ context.Context, s dcpb.AuthClient, h *dcpb.Header) error { return call(ctx, s, h) })
}

func (c *Client) beginOIDC(ctx context.Context, localUID uint32, redirectURL string) (f *dcpb.AuthOIDCFlow, err error) {
	err = c.atProvider(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		f, err = s.BeginOIDC(ctx, &dcpb.AuthBeginOIDCRequest{Header: h, LocalUid: localUID, RedirectUrl: redirectURL})
		return err
	})
	return f, err
}

// BeginDeviceFlow begins a login of a local uid on this node.
func (c *Client) BeginDeviceFlow(ctx context.Context, localUID uint32) (account.DeviceFlow, error) {
	f, err := c.beginOIDC(ctx, localUID, "")
	return account.DeviceFlow{
		URL: f.GetUrl(), UserCode: f.GetUserCode(), DeviceCode: f.GetSecret(), Interval: f.GetIntervalS(),
		ExpiresIn: f.GetExpiresInS(),
	}, err
}

// PollDeviceFlow has the login recorded if its user has answered. The session lacks the name of the node.
func (c *Client) PollDeviceFlow(ctx context.Context, p account.DevicePoll) (answer account.DeviceAnswer, _ error) {
	err := c.atProvider(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.FinishOIDC(ctx, &dcpb.AuthFinishOIDCRequest{
			Header: h, Secret: p.DeviceCode, LocalUid: p.LocalUID, User: p.User, LifeMs: p.Life.Milliseconds(),
			Only: p.Only,
		})
		if answer.SlowDown = reply.GetSlowDown(); reply.GetLogin() != nil {
			answer.Session = &account.Session{
				User: reply.Login.Principal.GetVia().GetUser(), LocalUID: p.LocalUID, Only: p.Only,
				Expires: time.UnixMilli(reply.Login.ExpiresMs).UTC().Truncate(time.Second),
			}
		}
		return err
	})
	return answer, err
}

// BeginCodeFlow begins a sign-in on this node's web page, which has that address.
func (c *Client) BeginCodeFlow(ctx context.Context, redirectURL string) (account.CodeFlow, error) {
	f, err := c.beginOIDC(ctx, 0, redirectURL)
	return account.CodeFlow{URL: f.GetUrl(), State: f.GetState(), Verifier: f.GetSecret()}, err
}

// FinishCodeFlow redeems a code for a session on this node, whose token has that hash.
func (c *Client) FinishCodeFlow(ctx context.Context, g account.CodeGrant, hash []byte) error {
	return c.atProvider(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.FinishOIDC(ctx, &dcpb.AuthFinishOIDCRequest{
			Header: h, Secret: g.Verifier, Code: g.Code, RedirectUrl: g.RedirectURL, WebHash: hash,
		})
		return err
	})
}
