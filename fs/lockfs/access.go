package lockfs

import (
	"context"
	"os"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// An ownedCtl is the ctl of a directory. It belongs to the directory's owner, so the kernel lets nobody else write it.
type ownedCtl struct {
	synth.File
	store Store
	path  string
}

func (c ownedCtl) Attr(ctx context.Context) (synth.Attr, error) {
	a, err := c.File.Attr(ctx)
	if err != nil {
		return a, err
	}
	d, err := c.store.Stat(ctx, c.path)
	a.UID, a.GID = d.UID, d.GID
	return a, err
}

// storeCtl is the ctl of the whole store, which is root's. If an ordinary user runs the daemon it is that user's too, as
// the admin socket is.
func storeCtl(k string, spec synth.CtlSpec) synth.File {
	spec.Attr.UID, spec.AdminPath = uint32(os.Geteuid()), "lock/.dc/ctl"
	for i, c := range spec.Commands {
		spec.Commands[i].Do = func(ctx context.Context, args []string) error {
			if p, _ := dc.PrincipalOf(ctx); p.UID == spec.Attr.UID && p.Job == "" && (p.Via == nil || p.Via.Believed) {
				p.UID = 0
				ctx = dc.WithPrincipal(ctx, p)
			}
			return c.Do(ctx, args)
		}
	}
	return synth.Ctl(k, spec)
}

// A checkedView is the past. The service checks each look at it, and needs the caller's supplementary groups for that.
type checkedView struct{ view View }

func (v checkedView) Stat(ctx context.Context, path string) (client.LockFile, error) {
	return v.view.Stat(synth.WithGroups(ctx), path)
}

func (v checkedView) Read(ctx context.Context, path string) (client.LockFile, error) {
	return v.view.Read(synth.WithGroups(ctx), path)
}

func (v checkedView) List(ctx context.Context, path, after string, limit int) ([]client.LockFile, error) {
	return v.view.List(synth.WithGroups(ctx), path, after, limit)
}

func permOf(f client.LockFile) dc.Perm { return dc.Perm{UID: f.UID, GID: f.GID, Mode: f.Mode} }
