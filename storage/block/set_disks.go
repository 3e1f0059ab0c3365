package block

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/fsync"
)

const (
	listName   = "disks.json" // in the node's directory
	closeTicks = 5
	// MaxDisks is how many disks a node can have, with its own.
	MaxDisks = 128
)

// A diskList is what a node remembers of its disks. A disk that is in it is never given a new store, so a mount point
// without its disk does not fill the filesystem below.
type diskList struct {
	HomeDraining bool         `json:"home_draining,omitempty"`
	Disks        []listedDisk `json:"disks,omitempty"`
	Removed      []string     `json:"removed,omitempty"`
	Sum          string       `json:"sum,omitempty"`
}

// sum is the checksum of all other fields.
func (l diskList) sum() string {
	l.Sum = ""
	b, _ := json.Marshal(l) // it has only strings and booleans
	return fmt.Sprintf("%08x", crc32.Checksum(b, castagnoli))
}

func loadList(path string) (list diskList, _ error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return list, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &list)
	}
	if err == nil && list.Sum != "" && list.Sum != list.sum() {
		err = errors.New("it does not match its checksum")
	}
	if err != nil {
		return list, dc.Errorf(dc.Corrupt, "load the list of disks", path,
			`%w: the file was edited or is damaged; check its content and delete the field "sum"`, err)
	}
	return list, nil
}

type listedDisk struct {
	Dir      string `json:"dir"`
	Draining bool   `json:"draining,omitempty"`
}

// DiskStatus describes one disk. The numbers are zero unless it is working.
type DiskStatus struct {
	Dir     string
	State   DiskState
	Problem error // why it does not work, or why its drain does not get on
	Size    int64 // of the filesystem
	Stats

	LimitBytes         int64  // Config.MaxBytes
	Inodes, FreeInodes uint64 // of the filesystem; 0 if it has no fixed number
}

// Disks describes all disks, beginning with the node's own. It waits for no other.
func (s *Set) Disks() (all []DiskStatus) {
	for _, k := range s.list() {
		st := DiskStatus{Dir: k.dir}
		st.State, st.Problem = k.state()
		if d := k.working(); d != nil {
			st.Stats = d.stats()
			d.store.mu.Lock()
			st.Size, st.LimitBytes = d.store.size, s.cfg.MaxBytes
			st.Inodes, st.FreeInodes = d.store.inodes, d.store.freeInodes
			d.store.mu.Unlock()
		}
		all = append(all, st)
	}
	return all
}

func (s *Set) listPath() string { return filepath.Join(filepath.Dir(s.cfg.Dir), listName) }

// openDisks starts the disks of the list and the new ones. A new one that cannot be used is an error.
func (s *Set) openDisks() error {
	own, d := &disk{}, newDevice("")
	disks := []*disk{own}
	s.disks.Store(&disks)
	var err error
	if own.dir, err = filepath.Abs(filepath.Dir(s.cfg.Dir)); err != nil {
		return err
	}
	d.dir, d.home, d.store = own.dir, true, s.home
	if d.id, err = filesystemOf(s.cfg.Dir); err != nil {
		return err
	}
	own.device.Store(d)
	list, err := loadList(s.listPath())
	if err != nil {
		return err
	}
	s.removed = list.Removed
	own.draining.Store(list.HomeDraining)
	all := []*disk{own}
	for _, l := range list.Disks {
		all = append(all, s.startDisk(l.Dir, l.Draining, false))
	}
	s.disks.Store(&all)
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.OpenWait)
	defer cancel()
	for _, k := range all[1:] {
		select {
		case <-k.settled:
		case <-ctx.Done():
			s.cfg.Log.Warn("a disk is not open yet, and the node starts without it", "dir", k.dir)
			k.late.Store(true)
			chans.Wake(s.losses)
		}
	}
	s.tidyLater(all...)
	return s.addNamed()
}

func (s *Set) addNamed() error {
	for _, dir := range s.cfg.Disks {
		switch dir = filepath.Clean(dir); {
		case slices.Contains(s.removed, dir):
			s.cfg.Log.Warn("--store names a disk that was removed; `dcctl disk add` uses it again", "dir", dir)
		case s.find(dir) == nil:
			ctx, cancel := context.WithTimeout(context.Background(), hungTicks*tickEvery)
			err := s.Add(ctx, dir)
			if cancel(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Set) find(dir string) *disk {
	for _, k := range s.list() {
		if k.dir == dir {
			return k
		}
	}
	return nil
}

// saveLocked stores the list of disks, and then puts it into use.
func (s *Set) saveLocked(disks []*disk, removed []string) error {
	list := diskList{HomeDraining: disks[0].draining.Load(), Removed: removed}
	for _, k := range disks[1:] {
		list.Disks = append(list.Disks, listedDisk{Dir: k.dir, Draining: k.draining.Load()})
	}
	list.Sum = list.sum()
	b, err := json.MarshalIndent(list, "", "\t")
	if err == nil {
		err = fsync.WriteFile(s.listPath(), append(b, '\n'))
	}
	if err != nil {
		return dc.Errorf(diskKind(err), "record the disks", "", "%w", err)
	}
	s.removed = removed
	s.disks.Store(&disks)
	return nil
}

// Add begins to use the directory dir as a disk, and waits until it is open. A disk that is known but does not work is
// opened again, and is not given a new store.
func (s *Set) Add(ctx context.Context, dir string) error {
	const op = "add disk"
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	dir = filepath.Clean(dir)
	disks, old := slices.Clone(s.list()), s.find(dir)
	switch {
	case !filepath.IsAbs(dir):
		return dc.Errorf(dc.Invalid, op, dir, "the path must be absolute")
	case old != nil && old.working() != nil:
		return dc.Errorf(dc.Exists, op, dir, "the disk is in use already")
	case old == nil && len(disks) == MaxDisks:
		return dc.Errorf(dc.Invalid, op, dir, "a node can have at most %d disks", MaxDisks)
	}
	var k *disk
	if old == nil {
		k = s.startDisk(dir, false, true)
		disks = append(disks, k)
	} else {
		select {
		case <-old.done:
		default:
			state, _ := old.state()
			return dc.Errorf(dc.Busy, op, dir, "the disk is %s, and is used again as soon as it is back; "+
				"to replace it, remove it first", state)
		}
		k = s.startDisk(dir, old.draining.Load(), false)
		disks[slices.Index(disks, old)] = k
		s.disks.Store(&disks)
	}
	err := errHung
	select {
	case <-k.settled:
		_, err = k.state()
	case <-ctx.Done():
	}
	if err != nil {
		err = dc.Errorf(dc.Invalid, op, dir, "%v", err)
	} else {
		err = s.saveLocked(disks, slices.DeleteFunc(slices.Clone(s.removed), func(r string) bool { return r == dir }))
		chans.Wake(s.losses) // it may have brought blocks
		s.tidyLater(k)
	}
	if err != nil && old == nil {
		_ = k.close(ctx) // it holds nothing of value
	}
	return err
}

// Drain sets whether the blocks of a disk are moved to the node's other disks.
func (s *Set) Drain(dir string, drain bool) error {
	const op = "drain disk"
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	k, err := s.named(op, dir)
	if err != nil {
		return err
	}
	if drain {
		if state, _ := k.state(); !state.Working() {
			return dc.Errorf(dc.Invalid, op, dir, "the disk is %s, so there is nothing to move; remove it", state)
		}
		if err := s.cfg.Allowed.Check(); err != nil {
			return err
		}
		if !slices.ContainsFunc(s.targets(), func(t target) bool { return t.disk != k }) {
			return dc.Errorf(dc.Invalid, op, dir, "the node has no other disk that takes blocks; drain the node")
		}
	}
	was := k.draining.Swap(drain)
	if err := s.saveLocked(s.list(), s.removed); err != nil {
		k.draining.Store(was)
		return err
	}
	k.note(&k.drainErr, nil)
	s.tidyLater(k)
	return nil
}

// Remove forgets a disk that is drained or does not work, or with force any disk. Its files stay.
func (s *Set) Remove(dir string, force bool) error {
	const op = "remove disk"
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	k, err := s.named(op, dir)
	if err != nil {
		return err
	}
	switch state, _ := k.state(); {
	case k == s.list()[0]:
		return dc.Errorf(dc.Invalid, op, dir, "this is the node's own directory")
	case !force && state == DiskOpening:
		return dc.Errorf(dc.Busy, op, dir, "the disk is still being opened; if it hangs, use --force")
	case !force && (state == DiskOK || state == DiskDraining):
		return dc.Errorf(dc.Busy, op, dir, "the disk may hold blocks: drain it first")
	}
	rest := slices.DeleteFunc(slices.Clone(s.list()), func(o *disk) bool { return o == k })
	if err := s.saveLocked(rest, append(slices.Clone(s.removed), k.dir)); err != nil {
		return err
	}
	chans.Wake(s.losses)
	ctx, cancel := context.WithTimeout(context.Background(), closeTicks*tickEvery)
	defer cancel()
	_ = k.close(ctx) // one that hangs is closed when it answers
	return nil
}

func (s *Set) named(op, dir string) (*disk, error) {
	if k := s.find(filepath.Clean(dir)); k != nil {
		return k, nil
	}
	return nil, dc.Errorf(dc.NotFound, op, dir, "the node has no such disk; `dcctl disk ls` lists them")
}
