package authclient

import (
	"context"
	"encoding/json"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Protocol reads the state of a foreign protocol.
func (c *Client) Protocol(ctx context.Context, name string) (p account.Protocol, err error) {
	err = c.readProtocol(ctx, name+"/settings", &p)
	return p, err
}

// Passwords lists those of a protocol by user, the oldest first. It is for administrators.
func (c *Client) Passwords(ctx context.Context, protocol string) (list []account.Password, err error) {
	err = c.readProtocol(ctx, protocol+"/keys", &list)
	return list, err
}

func (c *Client) readProtocol(ctx context.Context, path string, into any) error {
	if c.formats().Check(dc.Format013) != nil { // nothing is stored, and the leader may not know the path
		return nil
	}
	text, err := c.Read(ctx, account.ProtocolsDir+path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// Caller gives the principal for a user's password, by its hash, or without a hash for anonymous clients. It asks as
// the daemon.
func (c *Client) Caller(ctx context.Context, protocol, user string, hash []byte) (who dc.Principal, _ error) {
	err := c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		reply, err := s.Caller(ctx, &dcpb.AuthCallerRequest{
			Header: h, Protocol: protocol, Anonymous: len(hash) == 0, User: user, Hash: hash,
		})
		if err == nil {
			who = rpc.PrincipalFrom(reply)
		}
		return err
	})
	return who, err
}
