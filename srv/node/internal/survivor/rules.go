package survivor

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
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

// recoveredAuth returns the mode and the policy that the survivors know, or nil if the state of meta is as new.
func recoveredAuth(r storage.Reader, known *dcpb.AuthRules) (*command.MetaAuth, error) {
	stored, err := meta.StoredRules(r)
	if err != nil || known.GetVersion() <= stored.Version {
		return nil, err
	}
	text := policyText(known, func(group string) bool {
		_, ok := metamachine.UserGroup(r, group)
		return ok
	})
	compiled, err := proto.Marshal(known)
	protocols := recoveredProtocols(metamachine.Auth(r).Protocols, known)
	return &command.MetaAuth{Enforce: known.Enforce, Policy: text, Compiled: compiled, Protocols: protocols}, err
}

// recoveredProtocols turns off the foreign protocols whose latest settings are lost.
func recoveredProtocols(stored []*command.MetaProtocol, known *dcpb.AuthRules) []*command.MetaProtocol {
	for _, p := range stored {
		p.On = p.On && slices.ContainsFunc(known.Protocols, func(k *dcpb.AuthProtocol) bool {
			return k.Name == p.Name && k.Revision == p.Revision
		})
	}
	return stored
}

// policyText returns a policy with the effect of compiled rules. It names users by number, because the stored users and
// groups may be older than the rules. A deny rule also keeps its group if that is stored, to cover later members.
func policyText(rules *dcpb.AuthRules, hasGroup func(string) bool) string {
	var b strings.Builder
	for _, r := range rules.GetRules() {
		if r.Line == 0 {
			continue
		}
		verdict, path := "allow", "/dc/"+r.Path
		if r.Deny {
			verdict = "deny"
		}
		var whos []string
		if r.All {
			whos = append(whos, "group:"+policy.AllGroup)
		} else if r.Job != "" {
			whos = append(whos, "job:"+r.Job)
		} else if words := strings.Fields(r.Text); r.Deny && len(words) > 1 {
			if group, ok := strings.CutPrefix(words[1], "group:"); ok && hasGroup(group) {
				whos = append(whos, words[1])
			}
		}
		for _, uid := range r.Uids {
			whos = append(whos, fmt.Sprint("user:", uid))
		}
		for _, who := range whos {
			fmt.Fprintf(&b, "%s %s %s %s\n", verdict, who, strings.Join(r.Verbs, ","), strconv.Quote(path))
		}
	}
	return b.String()
}
