package auth

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// maxCompiledBytes bounds the rules that every node fetches. They hold the uids of each group that a line names.
const maxCompiledBytes = dc.MiB

// A state is all users and groups and the policy, as a change would leave them, and the command that makes them so.
type state struct {
	auth   *command.MetaAuth
	users  map[string]*command.MetaUser
	groups map[string][]string
	gids   map[string]uint32 // of the groups that have one
	change *command.MetaChangeAuth
	before *baseline // nil until the gate of 0.13 is open

	format013, format015, format016 error // not nil while that gate is closed
}

func newState(a *command.MetaAuth) *state {
	return &state{
		auth: a, users: map[string]*command.MetaUser{}, groups: map[string][]string{policy.AdminGroup: nil},
		gids: map[string]uint32{}, change: &command.MetaChangeAuth{IfVersion: a.Version, Auth: a},
	}
}

func loadState(r storage.Reader) *state {
	st := newState(meta.Auth(r))
	for u := range meta.Users(r, "") {
		st.users[u.Name] = u
	}
	for g := range meta.UserGroups(r, "") {
		if st.groups[g.Name] = g.Members; g.Gid != 0 {
			st.gids[g.Name] = g.Gid
		}
	}
	return st
}

// edit returns a user to be changed in place.
func (st *state) edit(name string) (*command.MetaUser, error) {
	u, ok := st.users[name]
	if !ok {
		return nil, errNoUser(name)
	}
	if !slices.Contains(st.change.PutUsers, u) {
		st.change.PutUsers = append(st.change.PutUsers, u)
	}
	return u, nil
}

func (st *state) putGroup(name string, members []string) {
	st.groups[name] = members
	group := &command.MetaUserGroup{Name: name, Members: members, Gid: st.gids[name]}
	st.change.PutGroups = append(st.change.PutGroups, group)
}

func (st *state) withUID(uid uint32) *command.MetaUser {
	for _, u := range st.users {
		if u.GetUid() == uid {
			return u
		}
	}
	return nil
}

func (st *state) names(trees []string) policy.Names {
	names := policy.Names{Users: map[string]uint32{}, Groups: map[string][]uint32{}, Trees: trees}
	for name, u := range st.users {
		names.Users[name] = u.GetUid()
	}
	for name, members := range st.groups {
		uids := make([]uint32, len(members))
		for i, member := range members {
			uids[i] = names.Users[member]
		}
		names.Groups[name] = uids
	}
	return names
}

// checkLockout refuses a state in which nobody could ever administer the cluster again.
func (st *state) checkLockout() error {
	usable := func(name string) bool {
		keys, _ := account.ParseKeys(st.users[name].GetKeys())
		return len(keys) > 0 && !st.users[name].Disabled
	}
	if !st.auth.Enforce || slices.ContainsFunc(st.groups[policy.AdminGroup], usable) {
		return nil
	}
	return dc.Errorf(dc.Busy, "", "", "this would lock out all administrators: mode enforce needs a user in "+
		"/dc/auth/groups/admin who has a key and is not disabled")
}

// compile brings st.auth.Compiled up to date. Its version changes only if the rules do, and then to the time in Unix
// milliseconds, so that a recovered cluster never gives different rules a version that nodes have seen.
func (st *state) compile(now int64) error {
	old, err := compiled(st.auth)
	if err != nil {
		return err
	}
	names := st.names(nil)
	names.Stored = true
	rules, err := policy.Parse(st.auth.Policy, names)
	if err != nil {
		return dc.Errorf(dc.Busy, "", "", "the policy would no longer be valid; change it first: %w", err)
	}
	var admins []uint32
	for _, name := range st.groups[policy.AdminGroup] {
		if u := st.users[name]; !u.GetDisabled() {
			admins = append(admins, u.GetUid())
		}
	}
	m := &dcpb.AuthRules{Version: old.Version, Enforce: st.auth.Enforce}
	m.OidcIssuer, m.OidcClient, m.OidcOptions = st.auth.OidcIssuer, st.auth.OidcClient, st.auth.OidcOptions
	for _, r := range append(rules, policy.AdminRule(admins)) {
		rule := &dcpb.AuthRule{
			Line: uint32(r.Line), Text: r.Text, Deny: r.Deny, All: r.All, Uids: r.UIDs, Job: r.Job, Path: r.Path,
		}
		for _, verb := range r.Verbs {
			rule.Verbs = append(rule.Verbs, string(verb))
		}
		m.Rules = append(m.Rules, rule)
	}
	for _, name := range slices.Sorted(maps.Keys(st.users)) {
		if u := st.users[name]; u.Disabled || u.MaxPriority != nil {
			m.Limits = append(m.Limits, &dcpb.AuthLimit{
				Uid: u.GetUid(), Disabled: u.Disabled, MaxPriority: u.MaxPriority,
			})
		}
	}
	for _, p := range st.auth.Protocols {
		m.Protocols = append(m.Protocols, &dcpb.AuthProtocol{Name: p.Name, Revision: p.Revision, On: p.On})
	}
	version := max(old.Version+1, uint64(max(now, 0)))
	st.withdraw(old, m, version)
	if proto.Size(m) > maxCompiledBytes {
		return dc.Errorf(dc.TooLarge, "", "",
			"with the members of their groups, the rules exceed the limit of %d bytes", maxCompiledBytes)
	}
	if !proto.Equal(m, old) {
		m.Version = version
	}
	st.auth.Compiled, err = proto.Marshal(m)
	return err
}

// Founding returns the first change of a cluster that begins in mode enforce, with an administrator and its keys.
func Founding(admin string, keys []byte, now int64) (*command.MetaChangeAuth, error) {
	st := newState(&command.MetaAuth{Enforce: true})
	if err := st.resetAdmin(admin, keys); err != nil {
		return nil, err
	}
	return st.change, st.compile(now)
}

// userWithUID finds the user that has a uid, by a scan of all users.
func userWithUID(r storage.Reader, uid uint32) (*command.MetaUser, bool) {
	for u := range meta.Users(r, "") {
		if u.GetUid() == uid {
			return u, true
		}
	}
	return nil, false
}

// gidOf is a user's primary group, which is the uid unless it is set.
func gidOf(u *command.MetaUser) uint32 { return *cmp.Or(u.Gid, u.Uid, new(uint32)) }

func errNoUser(name string) error {
	return dc.Errorf(dc.NotFound, "", "", "there is no user %.80q", name)
}
