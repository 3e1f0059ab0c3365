package driver

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"missingos/scheduler/driver/image"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

var errImageIDs = fmt.Errorf("the ids from %d to %d are reserved for the users of images",
	dc.FirstImageID, dc.FirstImageID+dc.MaxImageOwners*dc.ImageIDs-1)

// asUser returns t with the ids of its spec's user. A name in an image is left to [Process.becomeUser].
func (t *Task) asUser() (*Task, error) {
	owner := t.Owner
	switch gid, _ := t.Spec.UserGID(); {
	case !t.Spec.ChangesUser(owner, t.ByRoot):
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
	changed.Owner, changed.submitter = owner, t.Owner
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

// becomeUser makes the task that of its spec's user, or else of the image's User. With a range of ids, that is a user
// of the image alone, and root if none is named. Only in a job of root (Task.ByRoot) is it also the task's user in /dc.
func (p *Process) becomeUser(img *image.Image) error {
	t := *p.Task()
	u, err := &image.User{}, error(nil)
	if t.Spec.User != "" {
		u, err = lookUpUser(img, t.Spec.User)
	} else if img.Config.User != "" {
		u, err = img.User()
	}
	switch named := cmp.Or(t.Spec.User, img.Config.User); {
	case !p.HasRange() && (named == "" || !t.ByRoot):
		if named != "" && (err != nil || u.UID != p.UID || u.GID != p.GID) {
			p.addNote(fmt.Sprintf("it runs as its owner, not as the image's User %.80q: "+
				"the image has a single user here", named))
		}
		return nil
	case err != nil:
		return err
	case named != "":
		p.describeAccount(img, u)
		if t.ByRoot {
			t.Owner = &work.Owner{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
		}
	}
	if dc.IsImageID(t.Owner.Uid) || dc.IsImageID(t.Owner.Gid) {
		return errImageIDs
	}
	p.UID, p.GID, p.Groups = u.UID, u.GID, u.Groups
	if p.HasRange() {
		// The files of the groups that it has in /dc are shown with the same numbers in the image.
		groups := slices.DeleteFunc(slices.Clone(t.Owner.Groups), func(gid uint32) bool { return gid == t.Owner.Gid })
		groups = slices.DeleteFunc(append(groups, u.Groups...), func(gid uint32) bool { return gid >= dc.LastImageID })
		p.Groups = slices.Compact(slices.Sorted(slices.Values(groups)))
		t.StartUID, t.StartGID = p.HostID(p.UID), p.HostID(p.GID)
	}
	p.record.Task = &t
	return nil
}

func (p *Process) describeAccount(img *image.Image, u *image.User) {
	p.Account = nil
	if u.Name != "" {
		p.Account = map[string]string{"USER": u.Name, "LOGNAME": u.Name}
	}
	if u.Home != "" && !p.Task().Spec.Docker.Enabled { // see takeDockerAccount
		img.Config.Env = slices.Insert(img.Config.Env, 0, "HOME="+u.Home) // the image's own HOME comes later, and wins
	}
}
