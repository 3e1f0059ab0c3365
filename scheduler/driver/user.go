package driver

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"missingos/scheduler/driver/image"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// asUser returns t with the ids of its spec's user. A name in an image is left to [Process.becomeUser].
func (t *Task) asUser() (*Task, error) {
	owner := t.Owner
	switch gid, _ := t.Spec.UserGID(); {
	case !t.Spec.ChangesUser(owner, t.ByRoot), t.ByRoot && t.Spec.Image != "":
		return t, nil
	case t.ByRoot:
		u, err := lookUpUser(&image.Image{Root: "/"}, t.Spec.User)
		if err != nil {
			return nil, fmt.Errorf("on this node, %w", err)
		}
		owner = &work.Owner{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
	case !slices.Contains(owner.Groups, gid): // an update does not change the owner's groups
		return nil, fmt.Errorf("user: its owner did not have gid %d when the job began; stop it and submit it again", gid)
	default:
		// Without its first group, the task would pass the modes that keep that group out.
		owner = &work.Owner{Uid: owner.Uid, Gid: gid, Groups: append(slices.Clone(owner.Groups), owner.Gid)}
	}
	if os.Geteuid() != 0 && int(owner.Gid) != os.Getegid() {
		return nil, fmt.Errorf("user: this node's daemon is not root, and cannot run tasks with gid %d", owner.Gid)
	}
	changed := *t
	changed.Owner = owner
	return &changed, nil
}

// lookUpUser finds the user of a spec. A uid without an account gets the gid of the same number, rather than root's.
func lookUpUser(in *image.Image, name string) (*image.User, error) {
	u, err := in.LookUp(name)
	if err != nil {
		return nil, fmt.Errorf("user %s: %v", name, err)
	}
	if u.Name == "" && !strings.Contains(name, ":") {
		u.GID = u.UID
	}
	if u.UID == dc.ContainedRoot || u.GID == dc.ContainedRoot || slices.Contains(u.Groups, dc.ContainedRoot) {
		return nil, fmt.Errorf("user %s: the id %d is reserved for the root of contained tasks", name, dc.ContainedRoot)
	}
	return u, nil
}
