package control

import (
	"cmp"
	"context"
	"path"
	"path/filepath"
	"slices"

	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/internal/caller"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

// cloneTree runs the command clone. Its ctx has no deadline.
func (f *Files) cloneTree(ctx context.Context, dir file.Ino, args []string) error {
	cloner := f.cfg.Node.TreeCloner
	if cloner == nil {
		return dc.Errorf(dc.Unsupported, "clone", "", "the service has no clones")
	}
	c, err := parseClone(dir, cmp.Or(f.cfg.Path, service.UsualPath), args)
	if err != nil {
		return err
	}
	if who, _ := dc.PrincipalOf(ctx); (c.Base != dir || !filepath.IsLocal(c.Source)) && !seesAllFiles(who) {
		return dc.Errorf(dc.Denied, "clone", args[0],
			"a process that has only a part of /dc/data mounted must give a relative path without \"..\"")
	}
	bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if err := f.core.PublishAll(bounded); err != nil {
		return err
	}
	// A full quota refuses before anything is copied.
	first, err := f.cfg.Quotas.ReserveIn(bounded, dir, file.Amount{Files: 1})
	first.Release()
	if err != nil {
		return err
	}
	var room quota.Reservation
	defer func() { room.ReleaseCounted(ctx) }()
	c.Admit = func(size file.Amount) (err error) {
		room, err = f.cfg.Quotas.ReserveClone(ctx, dir, size)
		return err
	}
	return cloner.CloneTree(synth.WithinGrants(ctx), c)
}

// parseClone reads the arguments of clone in the ctl file of dir. mounted is the path of the filesystem's root.
func parseClone(dir file.Ino, mounted string, args []string) (c file.TreeClone, err error) {
	if len(args) != 2 {
		return c, expected("a source and a new name; write a space in them as %20")
	}
	source, badSource := unescapeName(args[0])
	name, badName := unescapeName(args[1])
	if err := cmp.Or(badSource, badName); err != nil {
		return c, err
	}
	c = file.TreeClone{Base: dir, Source: source, Dir: dir, Name: name}
	if !path.IsAbs(c.Source) {
		return c, nil
	}
	for _, root := range []string{mounted, service.UsualPath} {
		if below, ok := pathname.Below(root, source); ok {
			c.Base, c.Source = file.Root, below
			return c, nil
		}
	}
	return c, dc.Errorf(dc.CrossDevice, "clone", source, "the source is outside %s; use cp", mounted)
}

// seesAllFiles tells whether a process has the root of this filesystem mounted. If not, as in a container with one
// directory as a volume, a path that the daemon follows must not lead it out. A task is kept to its grants.
func seesAllFiles(who dc.Principal) bool {
	if who.Job != "" {
		return true
	}
	table, _ := caller.Mounts(who.PID) // a process whose mounts are unknown does not see all
	return slices.ContainsFunc(table, func(m *caller.Mount) bool {
		return m.FSType == "fuse.dc" && (m.Root == "/" || m.Root == "/data")
	})
}
