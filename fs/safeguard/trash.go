package safeguard

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Control returns the directory .dc at the top of the tree with a key.
func Control(tree string, s Store) (synth.Node, error) {
	if s == nil || s.Trash() == nil {
		return nil, dc.Errorf(dc.NotFound, "lookup", tree+"/.dc", "")
	}
	return synth.Static(tree+"/.dc", synth.Named{Name: "trash", Node: trashDir{tree, s.Trash()}}), nil
}

// Renamed is for a descriptor that is no longer found under its name. If it was restored under another, its open files
// must follow later changes of its owner and mode.
func Renamed(ctx context.Context, s Store, d client.Descriptor) (client.Descriptor, error) {
	if s == nil || s.Trash() == nil {
		return d, nil
	}
	return s.Trash().Renamed(ctx, d)
}

type trashDir struct {
	tree  string
	trash *client.Dropped
}

var (
	_ synth.Renamer  = trashDir{}
	_ synth.Rmdirer  = trashDir{}
	_ synth.Unlinker = entryDir{}
)

func (d trashDir) Key() string { return d.tree + "/.dc/trash" }

// keyOf differs for each drop. After a restore the kernel has the entry's inode under the new name, and would answer
// ESTALE if it met that again in the trash during a rename.
func (d trashDir) keyOf(e client.DroppedEntry) string {
	return fmt.Sprint(d.Key(), "/", e.ID, "@", e.Removed.UnixMilli())
}

func (trashDir) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o1777}, nil
}

func (d trashDir) List(ctx context.Context, after string, limit int) (out []synth.DirEntry, _ error) {
	entries, err := d.trash.List(ctx, after, limit)
	for _, e := range entries {
		out = append(out, synth.DirEntry{Name: e.Entry, IsDir: true, Key: d.keyOf(e)})
	}
	return out, err
}

func (d trashDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	e, err := d.trash.Find(ctx, name)
	if err != nil {
		return nil, err
	}
	key := d.keyOf(e)
	files := synth.StatusFiles("stat", key+"/stat", func(ctx context.Context) ([]synth.Pair, error) {
		if err := synth.Authorize(ctx, dc.VerbRead, d.tree+"/"+e.Name+"/.dc/stat"); err != nil {
			return nil, err
		}
		return []synth.Pair{
			{Key: "name", Value: e.Name},
			{Key: "id", Value: e.ID},
			{Key: "owner", Value: e.UID},
			{Key: "removed", Value: e.Removed},
			{Key: "expires", Value: e.Expires},
		}, nil
	})
	control := synth.Named{Name: ".dc", Node: synth.Static(key+"/.dc", files...), Hidden: true}
	return entryDir{synth.Static(key, control, synth.Named{Name: "contents", Node: contents{d, e}}), e}, nil
}

// Rename restores an entry. It never answers EXDEV, upon which mv(1) would try to copy it.
func (d trashDir) Rename(ctx context.Context, name string, to synth.Node, newName string, flags uint32) error {
	if to.Key() != d.tree || flags&^unix.RENAME_NOREPLACE != 0 {
		return dc.Errorf(dc.NotOwner, "restore", d.Key()+"/"+name,
			"it can only be moved to an unused name directly in /dc/%s", d.tree)
	}
	e, err := d.trash.Find(ctx, name)
	if err != nil {
		return err
	}
	return d.trash.Restore(ctx, e, newName)
}

func (d trashDir) Rmdir(ctx context.Context, name string) error {
	e, err := d.trash.Find(ctx, name)
	if err != nil {
		return err
	}
	return d.trash.Delete(ctx, e)
}

// An entryDir is a table or topic in the trash.
type entryDir struct {
	synth.Dir
	entry client.DroppedEntry
}

func (d entryDir) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o700, UID: d.entry.UID, GID: d.entry.GID, ModTime: d.entry.Removed}, nil
}

// Unlink lets `rm -r` get to its rmdir, which deletes the entry.
func (entryDir) Unlink(context.Context, string) error { return nil }

// contents stands for the rows or messages, and cannot be opened. Without it, mv(1) to another file system would copy
// an empty directory and then delete the entry.
type contents struct {
	dir   trashDir
	entry client.DroppedEntry
}

func (f contents) Key() string { return f.dir.keyOf(f.entry) + "/contents" }

func (f contents) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{Mode: 0o600, UID: f.entry.UID, GID: f.entry.GID, ModTime: f.entry.Removed}, nil
}

func (f contents) Open(context.Context, uint32) (synth.Handle, error) {
	return nil, dc.Errorf(dc.NotOwner, "open", f.dir.Key()+"/"+f.entry.Entry,
		"it cannot be read or copied in the trash; move it to /dc/%s first", f.dir.tree)
}
