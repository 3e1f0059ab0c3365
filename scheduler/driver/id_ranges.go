package driver

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

// rangesFile, in the node's directory, has the first id of each owner's range.
const rangesFile = "id-ranges"

// idRanges gives each owner of jobs a range of the host's ids for the users of images. An owner keeps it for good,
// since the files of local volumes have those ids.
type idRanges struct {
	dir string // the node's
	etc string // the host's /etc

	mu      sync.Mutex
	byOwner map[uint32]uint32 // nil until it has been read
}

// of returns the first id of an owner's range.
func (r *idRanges) of(owner uint32) (uint32, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byOwner == nil {
		stored := map[uint32]uint32{}
		if err := readJSON(filepath.Join(r.dir, rangesFile), &stored); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, fmt.Errorf("the node's file %s: %v", rangesFile, err)
		}
		r.byOwner = stored
	}
	if first, ok := r.byOwner[owner]; ok {
		return first, nil
	}
	taken := hostIDs(r.etc)
	for _, first := range r.byOwner {
		taken = append(taken, user.SubID{SubID: int64(first), Count: dc.ImageIDs})
	}
	for i := range uint32(dc.MaxImageOwners) { // beginning at the uid gives most owners one range on all nodes
		first := dc.FirstImageID + (owner+i)%dc.MaxImageOwners*dc.ImageIDs
		overlaps := func(s user.SubID) bool {
			return s.SubID < int64(first)+dc.ImageIDs && int64(first) < s.SubID+s.Count
		}
		if !slices.ContainsFunc(taken, overlaps) {
			return first, r.addLocked(owner, first)
		}
	}
	return 0, fmt.Errorf("this node has given out all %d ranges of ids for images (MaxImageOwners), "+
		"or the host uses the ids from %d up", dc.MaxImageOwners, dc.FirstImageID)
}

func (r *idRanges) addLocked(owner, first uint32) error {
	next := maps.Clone(r.byOwner)
	next[owner] = first
	text, _ := json.Marshal(next)
	name := filepath.Join(r.dir, rangesFile)
	err := errors.Join(os.WriteFile(name+".new", text, 0o600), syncDirs(name+".new"))
	if err == nil {
		err = errors.Join(os.Rename(name+".new", name), syncDirs(r.dir))
	}
	if err == nil {
		r.byOwner = next
	}
	return err
}

// hostIDs lists the uids and gids that the host's files give to its users. A missing file gives none.
func hostIDs(etc string) (ids []user.SubID) {
	for _, name := range []string{"subuid", "subgid"} {
		ranges, _ := user.ParseSubIDFile(filepath.Join(etc, name))
		ids = append(ids, ranges...)
	}
	users, _ := user.ParsePasswdFile(filepath.Join(etc, "passwd"))
	for _, u := range users {
		ids = append(ids, user.SubID{SubID: int64(u.Uid), Count: 1}, user.SubID{SubID: int64(u.Gid), Count: 1})
	}
	groups, _ := user.ParseGroupFile(filepath.Join(etc, "group"))
	for _, g := range groups {
		ids = append(ids, user.SubID{SubID: int64(g.Gid), Count: 1})
	}
	return ids
}

// probeUserNamespace tells why this node cannot make a user namespace with these mappings.
func probeUserNamespace(ids []syscall.SysProcIDMap) error {
	attr := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids}
	if _, err := syscall.ForkExec("", nil, &syscall.ProcAttr{Sys: attr}); err != unix.ENOENT {
		return err
	}
	return nil
}

// takeRange gives the task of an image its owner's range. Without one it has a single user, as in release 0.12, whose
// daemon must be able to take it over until the upgrade is finalized.
func (p *Process) takeRange() error {
	d, t := p.driver, p.Task()
	if !t.Format013 {
		return nil
	}
	if !d.mapsRanges.Load() {
		if err := probeUserNamespace(shim.RangeMappings(dc.FirstImageID, 0)); err != nil {
			p.addNote(fmt.Sprintf("it cannot switch users, since this node has no user namespaces (%v)", err))
			return nil
		}
	}
	if err := d.probeShim(shim.RangesArgument, "run images with several users", &d.mapsRanges); err != nil {
		return err
	}
	first, err := d.ranges.of(t.Owner.Uid)
	p.RootID, t.RootID = first, first
	return err
}
