package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// minTokenID is the fewest digits of an id that `node revoke` takes.
const minTokenID = 4

func nodeTokensCommand() *Command {
	return &Command{
		Noun: "node", Verb: "tokens",
		Short: "list the join tokens that are still valid",
		Long: "Shows each token's id, its role, the uses that are left, its expiry and its maker. The token itself " +
			"is not stored. A token ends when its maker is removed, is disabled or ceases to be an administrator. " +
			"One that was made without a login by root or by the daemon's user has no maker.",
		Example: "dcctl node tokens",
		Run:     runNodeTokens,
	}
}

func nodeRevokeCommand() *Command {
	return &Command{
		Noun: "node", Verb: "revoke", Args: "ID",
		Short: "end a join token",
		Long: "ID is an id from `dcctl node tokens`, four or more of its first digits if no other id begins with " +
			"them, or the token itself. Nodes that have joined with the token stay in the cluster.",
		Example: "dcctl node revoke 5f1c09ab7e3d2a40",
		Run:     runNodeRevoke,
	}
}

type listedToken struct {
	ID      string `json:"id"`
	Role    string `json:"role"`
	Uses    uint32 `json:"uses"`
	Expires string `json:"expires"`
	Maker   string `json:"maker"`
}

func runNodeTokens(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("node tokens takes no arguments")
	}
	var reply *dcpb.AdminTokensReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		reply, err = c.Tokens(ctx, &dcpb.AdminTokensRequest{Header: &dcpb.Header{}})
		return err
	})
	if err != nil {
		return err
	}
	list := table{columns: []string{"id", "role", "uses", "expires", "maker"}}
	for _, token := range reply.Tokens {
		t := listedToken{ID: token.Id, Role: "member", Uses: token.Uses, Maker: token.Maker}
		t.Expires = time.UnixMilli(token.ExpiresMs).UTC().Format(time.RFC3339)
		if token.Worker {
			t.Role = "worker"
		}
		if !env.JSON {
			list.rows = append(list.rows, []string{t.ID, t.Role, fmt.Sprint(t.Uses), t.Expires, cmp.Or(t.Maker, "-")})
		} else if err := json.NewEncoder(env.Stdout).Encode(t); err != nil { // a table takes some ids for numbers
			return err
		}
	}
	if env.JSON {
		return nil
	}
	return list.print(env.Stdout, false)
}

func runNodeRevoke(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("node revoke needs the id of one token")
	}
	id := strings.ToLower(args[0])
	if token, err := pki.ParseToken(args[0]); err == nil {
		id = pki.TokenID(pki.Hash(token.Secret[:]))
	}
	if len(id) < minTokenID || strings.Trim(id, "0123456789abcdef") != "" { // a damaged token must not reach the audit
		return usagef("node revoke needs a token, or %d or more digits of an id from `dcctl node tokens`", minTokenID)
	}
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		_, err := c.RevokeToken(ctx, &dcpb.AdminRevokeTokenRequest{Header: &dcpb.Header{}, Id: id})
		return err
	})
}
