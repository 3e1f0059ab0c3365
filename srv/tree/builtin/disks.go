package builtin

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/reserve"
	"missingos/srv/tree"
	"missingos/storage/block"
)

// A DiskList has absolute paths, separated by commas. It is a string so that [Settings] stays comparable.
type DiskList string

// Add adds paths that are separated by commas.
func (l *DiskList) Add(dirs string) error {
	all := l.dirs()
	for _, dir := range DiskList(dirs).dirs() {
		abs, err := filepath.Abs(dir)
		if err != nil {
			return err
		}
		all = append(all, abs)
	}
	*l = DiskList(strings.Join(all, ","))
	return nil
}

func (l DiskList) dirs() []string { return splitList(string(l)) }

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

func (b *set) openDisks(env *tree.Env) (*block.Set, error) {
	if env.Worker && b.settings.Disks != "" {
		return nil, errors.New("--store: a worker keeps no blocks")
	}
	ofNode := int64(env.Disk().Reserve)
	headroom := reserve.Headroom(ofNode)
	return block.OpenSet(block.SetConfig{
		Config: block.Config{
			Dir: BlocksDir(env.Dir), Node: env.Node, Fatal: env.Fatal, Log: env.Log,
			ReserveBytes: ofNode + headroom, HeadroomBytes: headroom, MaxBytes: b.core.StoreBytes,
			Full:     func() bool { return env.Disk().Shortage != "" },
			Compress: func() bool { return true },
			CachedBytes: func() int64 {
				bytes, _ := env.Caches.Reclaimable()
				return bytes
			},
		},
		Owner: block.Owner(env.Cluster, env.Node), Disks: b.settings.Disks.dirs(),
		Allowed:  env.Gates().Gate(dc.Format013), // 0.12 would not find the blocks of other disks
		CheckDir: func(dir string) error { return checkOutside(dir, env.Mountpoint) },
	})
}

// checkOutside refuses a directory in the node's mount, for which the daemon must never wait. The mount may not be
// there yet, and the directory need not exist.
func checkOutside(dir, mount string) error {
	if mount == "" {
		return nil
	}
	if parent, err := filepath.EvalSymlinks(filepath.Dir(mount)); err == nil {
		mount = filepath.Join(parent, filepath.Base(mount))
	}
	at := "/"
	for name := range strings.SplitSeq(dir, "/") {
		if at = filepath.Join(at, name); at != mount {
			if resolved, err := filepath.EvalSymlinks(at); err == nil {
				at = resolved
			}
		}
		if _, inside := pathname.Below(mount, at); inside {
			return fmt.Errorf("it is inside %s, and must be on a local disk", mount)
		}
	}
	return nil
}
