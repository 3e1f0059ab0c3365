package node

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"missingos/srv/auth"
	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	metamachine "missingos/storage/machine/meta"
)

// savedRules returns the mode and the rules that the node of dir has heard of last; nil if there are none. A damaged
// file counts as the oldest possible mode enforce, so that a recovery with no better copy does not open the cluster.
func savedRules(dir string) (*dcpb.AuthRules, error) {
	rules, err := cache.ReadFile(dir)
	if errors.Is(err, dc.Corrupt) {
		return &dcpb.AuthRules{Version: 1, Enforce: true}, nil
	}
	return rules, err
}

// storedRules reads the rules in a state of the meta group. Their version is 0 if it has none.
func storedRules(r storage.Reader) (*dcpb.AuthRules, error) {
	rules := &dcpb.AuthRules{}
	if err := proto.Unmarshal(metamachine.Auth(r).Compiled, rules); err != nil {
		return nil, dc.Errorf(dc.Corrupt, "read", "meta", "the policy does not decode: %w", err)
	}
	return rules, nil
}

// recoveredAuth returns the mode and the policy that the survivors know, or nil if the state of meta is as new.
func recoveredAuth(r storage.Reader, known *dcpb.AuthRules) (*command.MetaAuth, error) {
	stored, err := storedRules(r)
	if err != nil || known.GetVersion() <= stored.Version {
		return nil, err
	}
	compiled, err := proto.Marshal(known)
	return &command.MetaAuth{Enforce: known.Enforce, Policy: auth.PolicyText(known), Compiled: compiled}, err
}
