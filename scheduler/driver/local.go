package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (d *Driver) localPath(v *work.LocalVolume) string {
	name := fmt.Sprintf("%d.%s.%d.%s", v.Id, v.JobName, v.Index, v.Name)
	return filepath.Join(d.cfg.Dir, dc.LocalVolumesDir, filepath.Base(name))
}

// openLocalVolumes tells the shim to mount the task's local volumes. A new one is recorded as made before the task
// starts, and from then on is never created again.
func (p *Process) openLocalVolumes(ctx context.Context) error {
	d, t := p.driver, p.Task()
	wanted := slices.DeleteFunc(slices.Clone(t.Spec.Volumes), func(v jobspec.Volume) bool { return v.Local == "" })
	if len(wanted) == 0 {
		return nil
	}
	if d.cfg.LocalVolumes == nil {
		return errors.New("this node has no local volumes")
	}
	found, err := d.cfg.LocalVolumes(ctx, t, false)
	if err != nil {
		return err
	}
	if len(found) != len(wanted) {
		return fmt.Errorf("the leader has found %d of %d local volumes", len(found), len(wanted))
	}
	for i, v := range found {
		dir, err := p.prepareLocal(v)
		if err != nil {
			return fmt.Errorf("local volume %s: %v", v.Label(v.Uid), err)
		}
		p.Volumes = append(p.Volumes,
			shim.Volume{Target: wanted[i].Target, OnDisk: dir, Dir: true, ReadOnly: wanted[i].ReadOnly})
	}
	if slices.ContainsFunc(found, func(v *work.LocalVolume) bool { return v.State == work.LocalVolume_NEW }) {
		_, err = d.cfg.LocalVolumes(ctx, t, true)
	}
	return err
}

// prepareLocal gives a volume's directory to the task's user, and returns its path from the task's directory.
func (p *Process) prepareLocal(v *work.LocalVolume) (string, error) {
	dir := p.driver.localPath(v)
	if v.State == work.LocalVolume_NEW {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return "", err
		}
	}
	labelLocal(dir, v)
	if v.State == work.LocalVolume_NEW {
		if err := syncDirs(dir, filepath.Dir(dir), p.driver.cfg.Dir); err != nil {
			return "", err
		}
	}
	var st unix.Stat_t
	err := unix.Stat(dir, &st)
	if err == nil && (p.UID != 0 || !dc.InImageRange(p.RootID, st.Uid)) { // an image's root may have given it away
		err = os.Chown(dir, int(p.HostID(p.UID)), int(p.HostID(p.GID)))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("its directory %s is gone; put it back, or start with an empty one by dcctl volume rm", dir)
	} else if err != nil {
		return "", err
	}
	return filepath.Rel(p.dir, dir)
}

func syncDirs(dirs ...string) error {
	for _, dir := range dirs {
		f, err := os.Open(dir)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// DeleteLocalVolume deletes the files of a volume that has been removed.
func (d *Driver) DeleteLocalVolume(v *work.LocalVolume) error {
	dir := d.localPath(v)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := syncDirs(filepath.Dir(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
