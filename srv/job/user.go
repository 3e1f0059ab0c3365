package job

import (
	"os/user"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// This file decides which user the tasks of a spec may be (docs/design/jobs.md#the-user-of-a-task).

// mayBeAnybody tells whether p may have tasks run as any user.
func (c *Config) mayBeAnybody(p dc.Principal) bool {
	return privileged(p) && c.mayLeaveSandbox(p) == nil
}

// byRoot tells whether the node is to look up the user of a spec or of its image, and the tasks act as that in /dc.
func (c *Config) byRoot(p dc.Principal, spec *jobspec.Spec) bool {
	if spec.Image != "" && len(spec.Programs) > 0 { // all programs of a task have one identity in /dc
		return false
	}
	if c.mayBeAnybody(p) && checkProgramUsers(p, spec) != nil {
		return true
	}
	// An image's user is one of /dc only for the specs of release 0.12, which had no references. Nor had it the key
	// expand, which all services of Compose have.
	if _, pulled := spec.ImageRef(); pulled || spec.Image != "" && spec.Verbatim {
		return false
	}
	// The volumes of an image must have one owner for all images of a user, also on workers, where a task acts only as
	// its job's owner.
	if spec.Image != "" && slices.ContainsFunc(spec.Volumes, func(v jobspec.Volume) bool { return v.Source != "" }) {
		return false
	}
	if spec.User == "" {
		return spec.Image != "" && c.mayBeAnybody(p)
	}
	return c.mayBeAnybody(p) && checkOwnUser(p, spec) != nil
}

// namesOtherUser tells whether a version needs the right to name any user. One with programs is by root only for that.
func namesOtherUser(byRoot bool, spec *jobspec.Spec) bool {
	return byRoot && (spec.User != "" || len(spec.Programs) > 0)
}

func (c *Config) checkUser(p dc.Principal, spec *jobspec.Spec) error {
	if spec.Image != "" || c.mayBeAnybody(p) { // the users of an image are not those of /dc
		return nil
	}
	if err := checkProgramUsers(p, spec); err != nil || spec.User == "" {
		return err
	}
	return checkOwnUser(p, spec)
}

// checkProgramUsers is checkOwnUser for the programs that run as users of the node.
func checkProgramUsers(p dc.Principal, spec *jobspec.Spec) error {
	for _, program := range spec.Programs {
		if program.Own.User == "" || spec.Image != "" || spec.OwnUsers {
			continue
		}
		if err := checkOwnUser(p, program.Own); err != nil {
			return dc.Errorf(dc.Denied, "", "", "%v: %w", program, err)
		}
	}
	return nil
}

// checkOwnUser refuses a user other than p, and a group that p does not have.
func checkOwnUser(p dc.Principal, spec *jobspec.Spec) error {
	const others = "only root, outside of tasks, on a full member and with admin on /dc/jobs, may name others"
	name, _, hasGroup := strings.Cut(spec.User, ":")
	if !namesCaller(p, name) {
		return dc.Errorf(dc.Denied, "", "", "user: %s is not your uid, %d; %s", name, p.UID, others)
	}
	if gid, ok := spec.UserGID(); hasGroup && (!ok || gid != p.GID && !slices.Contains(p.Groups, gid)) {
		return dc.Errorf(dc.Denied, "", "", "user: the group in %s is not the number of one of your groups; %s",
			spec.User, others)
	}
	return nil
}

// namesCaller tells whether a name or uid is p's.
func namesCaller(p dc.Principal, name string) bool {
	if uid, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(uid) == p.UID
	}
	if p.UID == 0 {
		return name == "root"
	}
	account, err := user.Lookup(name)
	return name == via(p).User || err == nil && account.Uid == strconv.FormatUint(uint64(p.UID), 10)
}
