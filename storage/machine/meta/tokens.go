package meta

import (
	"bytes"
	"encoding/hex"
	"iter"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

func tokenUsesKey(hash []byte) []byte { return tuple.AppendString([]byte{rowTokenUse}, string(hash)) }

// CheckToken says why the token with this hash would not admit the node with this key at a time in Unix milliseconds,
// or nil.
func CheckToken(r storage.Reader, hash, keyHash []byte, now int64) error {
	_, _, err := findToken(r, hash, keyHash, now)
	return err
}

// findToken gives a token that has a use left, or the node that it has admitted with this key before.
func findToken(r storage.Reader, hash, keyHash []byte, now int64) (*command.MetaToken, *command.MetaNode, error) {
	refuse := func(why string) (*command.MetaToken, *command.MetaNode, error) {
		return nil, nil, dc.Errorf(dc.Denied, "join", "", "%s make a new one with `dcctl node token`", why)
	}
	t := &command.MetaToken{}
	if !codec.Load(r, append(tokenUsesKey(hash), keyHash...), t) && !codec.Load(r, tokenKey(hash), t) {
		for range r.Scan(prefix(tokenUsesKey(hash))) {
			return refuse("the join token has been used already, by as many nodes as it admits:")
		}
		return refuse("the cluster does not know this join token (mistyped, or expired long ago):")
	}
	if t.Revoked {
		return refuse("the join token has been revoked, or its maker is no longer an administrator:")
	}
	if t.ExpiresMs <= now {
		return refuse("the join token has expired:")
	}
	if t.Node == 0 {
		return t, nil, nil
	}
	n, ok := Node(r, dc.NodeID(t.Node))
	if ok && bytes.Equal(t.KeyHash, keyHash) && n.State == command.MetaNode_STATE_ACTIVE {
		return nil, n, nil
	}
	return refuse("the join token has been used already: a token admits one node once,")
}

// spendToken takes a use of t for the newest node of c. Each use gets a row, which stays like the node's record, so
// that a token which is used up no longer counts towards maxTokens.
func spendToken(tx storage.Tx, c *command.MetaCluster, t *command.MetaToken, op *command.MetaAdmit) {
	use := codec.Encode(&command.MetaToken{ExpiresMs: t.ExpiresMs, Node: c.LastNode, KeyHash: op.KeyHash})
	if !op.ReleaseToken && t.Uses == 0 {
		tx.Set(tokenKey(op.Hash), use) // the format of 0.11
		return
	}
	tx.Set(append(tokenUsesKey(op.Hash), op.KeyHash...), use)
	if t.Uses > 1 {
		t.Uses--
		tx.Set(tokenKey(op.Hash), codec.Encode(t))
		return
	}
	tx.Delete(tokenKey(op.Hash))
	c.Tokens--
}

// ValidTokens yields the tokens that would admit a node at a time in Unix milliseconds, in the order of their hashes.
func ValidTokens(r storage.Reader, now int64) iter.Seq2[[]byte, *command.MetaToken] {
	return func(yield func([]byte, *command.MetaToken) bool) {
		for key, value := range r.Scan(prefix([]byte{rowToken})) {
			t := &command.MetaToken{}
			codec.Decode(value, t)
			if t.Node == 0 && !t.Revoked && t.ExpiresMs > now && !yield(bytes.Clone(key[1:]), t) {
				return
			}
		}
	}
}

func revokeToken(tx storage.Tx, op *command.MetaRevokeToken) (*command.MetaResult, error) {
	var found [][]byte
	for hash := range ValidTokens(tx, tx.Clock()) {
		if strings.HasPrefix(hex.EncodeToString(hash), op.Id) {
			found = append(found, hash)
		}
	}
	switch len(found) {
	case 0:
		return nil, dc.Errorf(dc.NotFound, "revoke token", op.Id, "no valid token has this id; see `dcctl node tokens`")
	case 1:
		markRevoked(tx, found[0])
		return &command.MetaResult{}, nil
	}
	return nil, dc.Errorf(dc.Invalid, "revoke token", op.Id,
		"the ids of %d tokens begin like this; give a whole one from `dcctl node tokens`", len(found))
}

func revokeTokensOf(tx storage.Tx, makers []uint32) {
	var found [][]byte
	for hash, t := range ValidTokens(tx, tx.Clock()) {
		if t.Maker != nil && slices.Contains(makers, *t.Maker) {
			found = append(found, hash)
		}
	}
	for _, hash := range found {
		markRevoked(tx, hash)
	}
}

// markRevoked leaves a record that tells a joining node why it is refused. It is removed with the expired tokens.
func markRevoked(tx storage.Tx, hash []byte) {
	tx.Set(tokenKey(hash), codec.Encode(&command.MetaToken{ExpiresMs: tx.Clock(), Revoked: true}))
}

// dropTokens removes all join tokens and the records of their uses. The caller stores c.
func dropTokens(tx storage.Tx, c *command.MetaCluster) {
	var keys [][]byte
	for _, row := range []byte{rowToken, rowTokenUse} {
		for key := range tx.Scan(prefix([]byte{row})) {
			keys = append(keys, bytes.Clone(key))
		}
	}
	for _, key := range keys {
		tx.Delete(key)
	}
	c.Tokens = 0
}
