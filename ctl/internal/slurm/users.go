package slurm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
)

// setUsers adds the users of a list, given by name or uid.
func (e *Env) setUsers(p *[]uint32) func(string) error {
	return func(list string) error {
		for name := range strings.SplitSeq(list, ",") {
			uid, ok := e.uidOf(name)
			if !ok {
				return slurmErrorf("Invalid user: %.60s", name)
			}
			*p = append(*p, uid)
		}
		return nil
	}
}

// uidOf takes a number, else a user of the cluster, else one of this machine. The program reads only /etc/passwd, so it
// takes $USER for the caller's name if that comes from a directory service.
func (e *Env) uidOf(name string) (uint32, bool) {
	if uid, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(uid), true
	}
	if uid, ok := e.clusterUID(name); ok {
		return uid, true
	}
	if u, err := user.Lookup(name); err == nil {
		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		return uint32(uid), err == nil
	}
	return uint32(os.Getuid()), name != "" && name == e.getenv("USER")
}

// usersDir returns "" if the mount cannot be found. The command reports that when it reads the jobs.
func (e *Env) usersDir() string {
	if mount, err := e.Mount(); err == nil {
		return filepath.Join(mount, "auth/users")
	}
	return ""
}

func (e *Env) clusterUID(name string) (uint32, bool) {
	dir := e.usersDir()
	if dir == "" || !filepath.IsLocal(name) {
		return 0, false
	}
	var status struct{ UID *uint32 }
	text, _ := os.ReadFile(filepath.Join(dir, name, "status.json"))
	if json.Unmarshal(text, &status) != nil || status.UID == nil {
		return 0, false
	}
	return *status.UID, true
}

// An idNames remembers the names of uids and gids. One without a name stands for itself.
type idNames struct {
	env           *Env
	users, groups map[uint32]string
	cluster       map[uint32]string // nil until it is needed
}

func (e *Env) idNames() *idNames {
	return &idNames{env: e, users: map[uint32]string{}, groups: map[uint32]string{}}
}

func (n *idNames) user(uid uint32) string {
	if n.users[uid] == "" {
		n.users[uid] = n.findUser(uid)
	}
	return n.users[uid]
}

func (n *idNames) findUser(uid uint32) string {
	number := fmt.Sprint(uid)
	if u, err := user.LookupId(number); err == nil {
		return u.Username
	}
	if n.cluster == nil {
		n.cluster = map[uint32]string{uint32(os.Getuid()): n.env.getenv("USER")}
		entries, _ := os.ReadDir(n.env.usersDir())
		for _, entry := range entries {
			if uid, ok := n.env.clusterUID(entry.Name()); ok {
				n.cluster[uid] = entry.Name()
			}
		}
	}
	return cmp.Or(n.cluster[uid], number)
}

func (n *idNames) group(gid uint32) string {
	if n.groups[gid] == "" {
		n.groups[gid] = fmt.Sprint(gid)
		if g, err := user.LookupGroupId(n.groups[gid]); err == nil {
			n.groups[gid] = g.Name
		}
	}
	return n.groups[gid]
}
