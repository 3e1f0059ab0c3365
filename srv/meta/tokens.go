package meta

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// recordMaker makes a new token depend on the rights of its maker, if it has one. The maker's node may not have heard
// yet that those have ended, so they are checked again.
func (s *Service) recordMaker(ctx context.Context, t *term, op *command.MetaMintToken, maker *uint32) error {
	if maker == nil || s.cfg.Formats.Check(dc.Format014) != nil {
		return nil
	}
	return t.replica.View(ctx, func(r storage.Reader) error {
		auth, rules := meta.Auth(r), &dcpb.AuthRules{}
		if err := proto.Unmarshal(auth.Compiled, rules); err != nil {
			return dc.Errorf(dc.Corrupt, "mint token", "", "the compiled rules do not decode: %w", err)
		}
		if d := cache.Compile(rules).DecideUser(*maker, dc.VerbAdmin, ""); !d.Allow {
			return dc.Errorf(dc.Denied, "mint token", "", "%s", d.Why)
		}
		op.Maker, op.IfAuthVersion = maker, auth.Version
		return nil
	})
}

// Tokens lists the join tokens that are still valid.
func (s *Service) Tokens(ctx context.Context, req *dcpb.AdminTokensRequest) (*dcpb.AdminTokensReply, error) {
	t, _, err := s.admit("list tokens", req.Header, true)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.AdminTokensReply{}
	return reply, t.replica.View(ctx, func(r storage.Reader) error {
		names := map[uint32]string{}
		for u := range meta.Users(r, "") {
			names[u.GetUid()] = u.Name
		}
		for hash, token := range meta.ValidTokens(r, t.replica.Clock()) {
			shown := &dcpb.AdminToken{
				Id: pki.TokenID(hash), ExpiresMs: token.ExpiresMs, Uses: max(token.Uses, 1), Worker: token.Worker,
			}
			if token.Maker != nil {
				shown.Maker = cmp.Or(names[*token.Maker], fmt.Sprint(*token.Maker))
			}
			reply.Tokens = append(reply.Tokens, shown)
		}
		return nil
	})
}

// RevokeToken ends a join token.
func (s *Service) RevokeToken(
	ctx context.Context, req *dcpb.AdminRevokeTokenRequest,
) (*dcpb.AdminRevokeTokenReply, error) {
	const op = "revoke token"
	t, _, err := s.admit(op, req.Header, true)
	if err = cmp.Or(err, s.cfg.Formats.Check(dc.Format014)); err != nil {
		return nil, err
	}
	if req.Id == "" {
		return nil, dc.Errorf(dc.Invalid, op, "", "the request has no id")
	}
	_, err = t.do(replica.Freeing(ctx), rpc.RequestID(req.Header), &command.MetaCommand{
		Op: &command.MetaCommand_RevokeToken{RevokeToken: &command.MetaRevokeToken{Id: req.Id}},
	})
	return &dcpb.AdminRevokeTokenReply{}, err
}
