package client

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Tokens lists the join tokens that are still valid.
func (m *Meta) Tokens(ctx context.Context) (tokens []*dcpb.AdminToken, _ error) {
	if err := m.c.cfg.Formats.Check(dc.Format014); err != nil {
		return nil, dc.Wrap(err, "list tokens", "")
	}
	err := m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		reply, err := dcpb.NewMetaClient(cc).Tokens(ctx, &dcpb.AdminTokensRequest{Header: h})
		tokens = reply.GetTokens()
		return err
	})
	return tokens, err
}

// RevokeToken ends the valid join token whose id begins with id. It returns dc.Invalid if there are several.
func (m *Meta) RevokeToken(ctx context.Context, id string) error {
	if err := m.c.cfg.Formats.Check(dc.Format014); err != nil {
		return dc.Wrap(err, "revoke token", id)
	}
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).RevokeToken(ctx, &dcpb.AdminRevokeTokenRequest{Header: h, Id: id})
		return err
	})
}
