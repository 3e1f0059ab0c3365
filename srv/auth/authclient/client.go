// Package authclient calls the service of /dc/auth on the leader of the meta group.
package authclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path"
	"strings"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A Call is one attempt of a request; see client.Call.
type Call func(ctx context.Context, c dcpb.AuthClient, h *dcpb.Header) error

// Client speaks for the principal of each call's ctx, unless a method says otherwise.
type Client struct {
	c *client.Client
	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate
}

// New makes a client.
func New(c *client.Client) *Client { return &Client{c: c} }

func (c *Client) formats() dc.Formats {
	return c.Formats.With(dc.Format012, c.Format012).With(dc.Format013, c.Format013)
}

// Query runs a read on the leader.
func (c *Client) Query(ctx context.Context, call Call) error {
	return c.c.Query(ctx, dc.MetaGroup, call.on)
}

// Mutate runs a change on the leader, under one request id.
func (c *Client) Mutate(ctx context.Context, call Call) error {
	if err := c.formats().Check(dc.Format012); err != nil {
		return err
	}
	return c.c.Mutate(ctx, dc.MetaGroup, call.on)
}

func (call Call) on(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
	return call(ctx, dcpb.NewAuthClient(cc), h)
}

func (c *Client) asDaemon(ctx context.Context) context.Context {
	return dc.WithPrincipal(ctx, dc.System(c.c.Node()))
}

// Rules fetches the compiled policy, as the daemon.
func (c *Client) Rules(ctx context.Context) (rules *dcpb.AuthRules, err error) {
	err = c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		rules, err = s.Rules(ctx, &dcpb.AuthRulesRequest{Header: h})
		return err
	})
	return rules, err
}

// Logins gives whom the logins on a node stand for now, as the daemon.
func (c *Client) Logins(ctx context.Context, node dc.NodeID) (all []dc.Principal, _ error) {
	reply, err := c.Standing(ctx, node)
	for _, l := range reply.GetLogins() {
		all = append(all, rpc.PrincipalFrom(l.Principal))
	}
	return all, err
}

// Standing fetches the logins on a node, as the daemon.
func (c *Client) Standing(ctx context.Context, node dc.NodeID) (reply *dcpb.AuthStandingReply, err error) {
	err = c.Query(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		reply, err = s.Standing(ctx, &dcpb.AuthStandingRequest{Header: h, Nodes: []uint64{uint64(node)}})
		return err
	})
	return reply, err
}

// Read gives the content of a path below /dc/auth.
func (c *Client) Read(ctx context.Context, path string) ([]byte, error) {
	if path == "authorities" && c.formats().Check(dc.Format013) != nil {
		// There are none, and the leader may not know the file.
		return nil, nil
	}
	reply, err := c.read(ctx, path, false, "", 0)
	return reply.GetText(), err
}

// List gives up to limit names of "users" or "groups", strictly after a name.
func (c *Client) List(ctx context.Context, dir, after string, limit int) ([]string, error) {
	reply, err := c.read(ctx, dir, true, after, limit)
	return reply.GetNames(), err
}

func (c *Client) read(
	ctx context.Context, path string, list bool, after string, limit int,
) (reply *dcpb.AuthReadReply, err error) {
	if err := c.formats().Check(dc.Format012); err != nil {
		return nil, err
	}
	err = c.Query(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) (err error) {
		reply, err = s.Read(ctx, &dcpb.AuthReadRequest{
			Header: h, Path: path, List: list, After: after, Limit: uint32(limit),
		})
		return err
	})
	return reply, err
}

// Change changes a user, a group, the policy or the mode.
func (c *Client) Change(ctx context.Context, change account.Change) error {
	if err := c.formats().Check(dc.Format013); err != nil && needs013(change) {
		return err
	}
	for {
		err := c.Mutate(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
			_, err := s.Change(ctx, &dcpb.AuthChangeRequest{
				Header: h, Path: change.Path, Text: change.Text, Append: change.Append, Make: change.Make,
				Remove: change.Remove, DryRun: change.DryRun, Force: change.Force,
			})
			return err
		})
		if !errors.Is(err, dc.Conflict) || ctx.Err() != nil { // another change came first, and this one had no effect
			return err
		}
	}
}

// needs013 tells the changes that a leader of 0.12 does not know.
func needs013(c account.Change) bool {
	return strings.HasPrefix(c.Path, account.ProtocolsDir) || c.Path == "authorities" ||
		path.Base(c.Path) == "ctl" && bytes.HasPrefix(c.Text, []byte("oidc "))
}

// ResetAdmin makes a user, who need not exist, an enabled administrator with only these public keys. It speaks as the
// daemon.
func (c *Client) ResetAdmin(ctx context.Context, user string, keys []byte) error {
	return c.Change(c.asDaemon(ctx), account.Change{Path: "reset-admin/" + user, Text: keys})
}

// JobOwner describes a user who is about to be given a job, and has the rights that this user loses from now on
// withdrawn from jobs. It speaks as the daemon.
func (c *Client) JobOwner(ctx context.Context, name string) (user account.User, _ error) {
	ctx = c.asDaemon(ctx)
	if err := c.Change(ctx, account.Change{Path: "job-owner/" + name}); err != nil {
		return user, err
	}
	text, err := c.Read(ctx, "users/"+name+"/status")
	if err == nil {
		err = json.Unmarshal(text, &user)
	}
	return user, err
}

// Login has a signed statement recorded, as the daemon.
func (c *Client) Login(ctx context.Context, statement, signature []byte) error {
	return c.Mutate(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.Login(ctx, &dcpb.AuthLoginRequest{Header: h, Statement: statement, Signature: signature})
		return err
	})
}

// Logout ends the login of a local uid on this node, if there is one. It speaks as the daemon.
func (c *Client) Logout(ctx context.Context, localUID uint32) error {
	return c.Mutate(c.asDaemon(ctx), func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.Logout(ctx, &dcpb.AuthLogoutRequest{Header: h, LocalUid: &localUID})
		return err
	})
}

// LogoutUser ends a user's logins on a node, or on all nodes for 0. It is for administrators.
func (c *Client) LogoutUser(ctx context.Context, user string, node dc.NodeID) error {
	return c.Mutate(ctx, func(ctx context.Context, s dcpb.AuthClient, h *dcpb.Header) error {
		_, err := s.Logout(ctx, &dcpb.AuthLogoutRequest{Header: h, User: user, Node: uint64(node)})
		return err
	})
}
