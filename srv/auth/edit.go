package auth

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/strict"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

const (
	maxGroups = 1000
	maxGIDs   = 64
	// resetAdminDir is no file. A daemon writes a public key to resetAdminDir/USER for `dcd reset-admin`.
	resetAdminDir = "reset-admin"
	// jobOwnerDir is none either. A daemon writes to jobOwnerDir/USER before it gives a job to that user.
	jobOwnerDir = "job-owner"

	// New users get uids from firstUID on. They skip the range that hosts give to containers (/etc/subuid).
	firstUID          = 70_000
	firstContainerUID = 100_000
	afterContainers   = 1_900_000_000
)

// apply makes the change of a request in memory.
func (st *state) apply(req *dcpb.AuthChangeRequest, by dc.Principal, trees []string) error {
	dir, rest, _ := strings.Cut(req.Path, "/")
	name, file, _ := strings.Cut(rest, "/")
	text, err := strict.Text(req.Text)
	switch {
	case err != nil:
		return err
	case dir == "users" && file == "" && req.Make:
		return st.makeUser(name)
	case dir == "users" && file == "" && req.Remove:
		return st.removeUser(name)
	case dir == "groups" && req.Remove:
		return st.removeGroup(rest)
	case dir == "users" && file == "keys" && req.Remove && by.AtSSHGateway():
		return st.removeKey(name, string(text))
	case req.Make || req.Remove:
	case req.Path == "ctl":
		words := strict.Fields(string(text))
		if len(words) > 0 && words[0] == "oidc" {
			return st.setProvider(words[1:])
		}
		if len(words) > 0 && words[0] == "gid" {
			return st.setGID(words[1:])
		}
		return st.setMode(words)
	case req.Path == "authorities":
		return st.setAuthorities(joined(st.auth.Authorities, text, req.Append))
	case req.Path == "policy":
		st.auth.Policy = joined(st.auth.Policy, text, req.Append)
		_, err := policy.Parse(st.auth.Policy, st.names(trees))
		return err
	case dir == "groups":
		return st.setGroup(rest, joined(lines(st.groups[rest]), text, req.Append))
	case dir == "users" && file == "keys":
		return st.setKeys(name, joined(string(st.users[name].GetKeys()), text, req.Append))
	case dir == "users" && file == "ctl":
		for line := range strings.Lines(string(text)) {
			if err := st.control(name, strict.Fields(line)); err != nil {
				return err
			}
		}
		return nil
	case dir == jobOwnerDir && by.Daemon():
		return st.markJobOwner(rest)
	case dir == resetAdminDir && by.Daemon():
		return st.resetAdmin(rest, text)
	}
	return dc.Errorf(dc.NotOwner, "", "", "it cannot be changed in this way")
}

// lineEnds turns a carriage return that stands alone into a newline. A comment would otherwise hide all later lines.
var lineEnds = strings.NewReplacer("\r\n", "\r\n", "\r", "\n")

// joined is the content of a file after a write. It ends in a newline, so that what is appended begins a line.
func joined(old string, text []byte, appends bool) string {
	all := lineEnds.Replace(string(text))
	if appends {
		all = old + all
	}
	if all != "" && !strings.HasSuffix(all, "\n") {
		all += "\n"
	}
	return all
}

func lines(words []string) string { return joined("", []byte(strings.Join(words, "\n")), false) }

func invalid(format string, args ...any) error { return dc.Errorf(dc.Invalid, "", "", format, args...) }

func (st *state) setMode(words []string) error {
	if len(words) != 2 || words[0] != "mode" || words[1] != "open" && words[1] != "enforce" {
		return invalid("the mode is open or enforce")
	}
	st.auth.Enforce = words[1] == "enforce"
	return nil
}

func (st *state) makeUser(name string) error {
	if err := policy.CheckName(name); err != nil {
		return err
	}
	if st.users[name] != nil {
		return dc.Errorf(dc.Exists, "", "", "there is a user %s already", name)
	}
	if len(st.users) >= dc.MaxUsers {
		return dc.Errorf(dc.NoSpace, "", "", "there are %d users, which is the limit (MaxUsers)", dc.MaxUsers)
	}
	used := func(uid uint32) bool { return st.withUID(uid) != nil }
	uid, known := policy.KnownUID(name)
	if !known || used(uid) {
		uid = st.newID(used)
	}
	st.users[name] = &command.MetaUser{Name: name, Uid: &uid}
	if st.before != nil { // the time keeps it unique after a recovery
		st.users[name].Id, st.users[name].NeverHadKeys = uint64(st.before.now)+st.auth.Version, true
	}
	_, err := st.edit(name)
	return err
}

func (st *state) removeUser(name string) error {
	if st.users[name] == nil {
		return errNoUser(name)
	}
	delete(st.users, name)
	st.change.DeleteUsers = append(st.change.DeleteUsers, name)
	for _, group := range slices.Sorted(maps.Keys(st.groups)) {
		if i := slices.Index(st.groups[group], name); i >= 0 {
			st.putGroup(group, slices.Delete(st.groups[group], i, i+1))
		}
	}
	return nil
}

func (st *state) setKeys(name, text string) error {
	u, err := st.edit(name)
	if err != nil {
		return err
	}
	u.Keys, u.NeverHadKeys = []byte(text), false
	_, err = account.ParseKeys(u.Keys)
	return err
}

func (st *state) setAuthorities(text string) error {
	if st.format013 != nil {
		return st.format013
	}
	keys, err := account.ParseKeys([]byte(text))
	st.auth.Authorities, st.auth.HadAuthorities = text, st.auth.HadAuthorities || len(keys) > 0
	return err
}

// control runs one command of a user's ctl file.
func (st *state) control(name string, words []string) error {
	u, err := st.edit(name)
	if err != nil {
		return err
	}
	if len(words) == 0 {
		return invalid("expected a command")
	}
	switch verb, args := words[0], words[1:]; {
	case (verb == "disable" || verb == "enable") && len(args) == 0:
		u.Disabled = verb == "disable"
	case verb == "shared" && len(args) == 1 && (args[0] == "on" || args[0] == "off"):
		u.Shared = args[0] == "on"
		return st.format016
	case verb == "uid" && len(args) == 1:
		uid, err := parseID(args[0])
		if other := st.withUID(uid); err == nil && other != nil && other != u {
			return dc.Errorf(dc.Exists, "", "", "uid %d belongs to user %s", uid, other.Name)
		}
		u.Uid = &uid
		return err
	case verb == "gid" && len(args) == 1:
		gid, err := parseID(args[0])
		u.Gid = &gid
		return err
	case verb == "gids":
		u.Gids, err = parseGIDs(args)
		return err
	case verb == "max-priority" && len(args) == 1:
		u.MaxPriority, err = parseMaxPriority(args[0])
		return err
	case verb == "oidc" && len(args) == 1:
		return st.setIdentity(u, args[0])
	default:
		return invalid("unknown command, or wrong number of arguments")
	}
	return nil
}

func parseID(word string) (uint32, error) {
	id, ok := policy.ParseID(word)
	if !ok || id >= dc.ContainedRoot {
		return 0, invalid("expected a number from 0 to %d, not %.40q", dc.ContainedRoot-1, word)
	}
	return id, nil
}

func parseGIDs(words []string) (gids []uint32, _ error) {
	if len(words) > maxGIDs {
		return nil, invalid("a user has at most %d supplementary groups", maxGIDs)
	}
	for _, word := range words {
		gid, err := parseID(word)
		if err != nil {
			return nil, err
		}
		gids = append(gids, gid)
	}
	return gids, nil
}

func parseMaxPriority(word string) (*uint32, error) {
	if word == "default" {
		return nil, nil
	}
	n, err := strconv.ParseUint(word, 10, 32)
	if err != nil || n > policy.HighestPriority {
		return nil, invalid("expected a number from 0 to %d, or default, not %.40q", policy.HighestPriority, word)
	}
	return new(uint32(n)), nil
}

func (st *state) setGroup(name, text string) error {
	if err := policy.CheckName(name); err != nil {
		return err
	}
	if name == policy.AllGroup {
		return invalid("the group %s is built in: it has every user", name)
	}
	if _, ok := st.groups[name]; !ok && len(st.groups) >= maxGroups {
		return dc.Errorf(dc.NoSpace, "", "", "there are %d groups, which is the limit", maxGroups)
	}
	var members []string
	seen := map[string]bool{}
	for i, line := range strings.Split(text, "\n") {
		member := strings.Trim(line, strict.Space)
		switch {
		case member == "" || member[0] == '#' || seen[member]:
		case st.users[member] == nil:
			return invalid("line %d: there is no user %.80q in /dc/auth/users; a group has one name on each line",
				i+1, member)
		default:
			members, seen[member] = append(members, member), true
		}
	}
	st.giveGID(name)
	st.putGroup(name, members)
	return nil
}

func (st *state) removeGroup(name string) error {
	if name == policy.AdminGroup {
		return dc.Errorf(dc.NotOwner, "", "", "the group %s is built in", name)
	}
	if _, ok := st.groups[name]; !ok {
		return errNoGroup(name)
	}
	delete(st.groups, name)
	st.change.DeleteGroups = append(st.change.DeleteGroups, name)
	return nil
}

// resetAdmin makes a user, who need not exist, an enabled administrator with only these keys.
func (st *state) resetAdmin(name string, keys []byte) error {
	if st.users[name] == nil {
		if err := st.makeUser(name); err != nil {
			return err
		}
	}
	if parsed, err := account.ParseKeys(keys); err != nil || len(parsed) == 0 {
		return cmp.Or(err, invalid("no public key is given"))
	}
	st.users[name].Disabled = false
	if admins := st.groups[policy.AdminGroup]; !slices.Contains(admins, name) {
		st.putGroup(policy.AdminGroup, append(admins, name))
	}
	return st.setKeys(name, joined("", keys, false))
}

func errNoGroup(name string) error {
	return dc.Errorf(dc.NotFound, "", "", "there is no group %.80q", name)
}
