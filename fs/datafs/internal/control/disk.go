package control

import (
	"cmp"
	"context"
	"errors"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// trustDisk runs the command trust-disk.
func (f *Files) trustDisk(ctx context.Context, dir file.Ino, args []string) error {
	if len(args) != 0 {
		return expected("no arguments")
	}
	ino, err := f.prepareMark(ctx, dir, file.DiskImage)
	if err == nil {
		_, err = f.cfg.Node.DiskMarker.TrustDisk(ctx, ino)
	}
	return dc.Wrap(err, "trust-disk", "")
}

// restoreDisk runs the command restore-disk, with which `dcctl backup restore` gives a file the mark that it had.
func (f *Files) restoreDisk(ctx context.Context, dir file.Ino, args []string) error {
	name, err := oneName(args[:min(len(args), 1)])
	if err != nil {
		return err
	}
	var was file.Disk
	for _, word := range args[1:] {
		switch word {
		case "new":
			was.New = true
		case "untrusted":
			was.Untrusted = true
		default:
			return expected("new or untrusted after the name")
		}
	}
	ino, err := f.prepareMark(ctx, dir, name)
	if err == nil {
		_, err = f.cfg.Node.DiskMarker.RestoreDisk(ctx, ino, was)
	}
	return dc.Wrap(err, "restore-disk", "")
}

// prepareMark finds a file for an administrator, and commits what this node has written to it.
func (f *Files) prepareMark(ctx context.Context, dir file.Ino, name string) (file.Ino, error) {
	if who, _ := dc.PrincipalOf(ctx); !who.Privileged() || who.Job != "" || f.cfg.Node.Worker {
		return 0, dc.Errorf(dc.Denied, "", "", "only an administrator may, on a full member and outside tasks")
	}
	change := file.Access{Ino: dir, Name: name, Want: file.MayWrite} // a login may be limited to other paths
	if err := cmp.Or(f.cfg.Node.CheckDisks(), f.cfg.Rights.Permit(ctx, change)); err != nil {
		return 0, err
	}
	a, err := f.cfg.Node.Lookup(ctx, dir, name)
	if err != nil {
		return 0, err
	}
	if err := f.core.PublishAll(ctx); err != nil {
		return 0, err
	}
	return a.Ino, f.cfg.Node.CommitDeferred(ctx)
}

// diskStatus returns the lines of a directory's .dc/stat about its image, if it has one.
func (f *Files) diskStatus(ctx context.Context, dir file.Ino) ([]synth.Pair, error) {
	a, err := f.cfg.Node.Lookup(ctx, dir, file.DiskImage)
	if errors.Is(err, dc.NotFound) {
		return nil, nil
	} else if err != nil || !a.Disk.Image {
		return nil, err
	}
	return []synth.Pair{
		{Key: "disk_bytes", Value: a.Size},
		{Key: "disk_formatted", Value: !a.Disk.New},
		{Key: "disk_trusted", Value: !a.Disk.Untrusted},
	}, nil
}
