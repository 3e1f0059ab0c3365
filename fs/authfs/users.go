package authfs

import (
	"context"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
)

// maxGroupBytes has room for every user with the longest name.
const maxGroupBytes = dc.MiB

var dirAttr = synth.Attr{IsDir: true, Mode: 0o777}

func (t *tree) list(ctx context.Context, dir, after string, limit int) ([]synth.DirEntry, error) {
	names, err := t.Service.List(ctx, dir, after, limit)
	entries := make([]synth.DirEntry, len(names))
	for i, name := range names {
		entries[i] = synth.DirEntry{Name: name, IsDir: dir == "users", Key: "auth/" + dir + "/" + name}
	}
	return entries, dc.Wrap(err, "list", "auth/"+dir)
}

// find returns dc.NotFound unless a directory has a user or a group of that name.
func (t *tree) find(ctx context.Context, dir, name string) error {
	if policy.CheckName(name) != nil {
		return dc.Errorf(dc.NotFound, "lookup", "auth/"+dir+"/"+name, "")
	}
	_, err := t.read(ctx, dir+"/"+name)
	return err
}

type usersDir struct{ t *tree }

func (usersDir) Key() string                              { return "auth/users" }
func (usersDir) Attr(context.Context) (synth.Attr, error) { return dirAttr, nil }

func (d usersDir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	return d.t.list(ctx, "users", after, limit)
}

func (d usersDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if err := d.t.find(ctx, "users", name); err != nil {
		return nil, err
	}
	return d.t.userDir(name), nil
}

func (d usersDir) Mkdir(ctx context.Context, name string, _ uint32) (synth.Node, error) {
	if err := policy.CheckName(name); err != nil {
		return nil, dc.Wrap(err, "mkdir", d.Key())
	}
	if err := d.t.change(ctx, account.Change{Path: "users/" + name, Make: true}); err != nil {
		return nil, err
	}
	return d.t.userDir(name), nil
}

func (d usersDir) Rmdir(ctx context.Context, name string) error {
	return d.t.change(ctx, account.Change{Path: "users/" + name, Remove: true})
}

func (t *tree) userDir(name string) synth.Dir {
	path := "users/" + name
	user := func(ctx context.Context) (account.User, error) { return readJSON[account.User](ctx, t, path+"/status") }
	children := synth.StatusFiles("status", "auth/"+path+"/status", func(ctx context.Context) ([]synth.Pair, error) {
		u, err := user(ctx)
		return status(u), err
	})
	gids := t.command(path+"/ctl", "gids", "[N ...]")
	gids.CheckBare = func(ctx context.Context) error {
		return t.change(ctx, account.Change{Path: path + "/ctl", Text: []byte("gids"), DryRun: true})
	}
	ctl := synth.Ctl("auth/"+path+"/ctl", synth.CtlSpec{
		Commands: []synth.Command{
			t.command(path+"/ctl", "uid", "N"),
			t.command(path+"/ctl", "gid", "N"),
			gids,
			t.command(path+"/ctl", "max-priority", "N|default"),
			t.command(path+"/ctl", "oidc", "SUBJECT|off"),
			t.command(path+"/ctl", "shared", "on|off"),
			t.command(path+"/ctl", "disable", ""),
			t.command(path+"/ctl", "enable", ""),
		},
		Settings: func(ctx context.Context) ([]byte, error) {
			u, err := user(ctx)
			// Written back, the subject of another issuer would get this one.
			if u.Subject != "" && u.Issuer == t.Provider().SubjectIssuer() {
				return fmt.Appendln(settings(u), "oidc", u.Subject), err
			}
			return settings(u), err
		},
	})
	id := synth.Value("auth/"+path+"/id", synth.ValueSpec{
		Size: func(context.Context) (int64, error) { return 0, nil },
		Read: func(ctx context.Context) ([]byte, error) {
			u, err := user(ctx)
			return fmt.Appendln(nil, u.ID), err
		},
	})
	return synth.Static("auth/"+path, append(children,
		synth.Named{Name: "ctl", Node: ctl},
		synth.Named{Name: "id", Node: id},
		synth.Named{Name: "keys", Node: t.document(path+"/keys", account.MaxKeysBytes)})...)
}

func status(u account.User) []synth.Pair {
	state := "enabled"
	if u.Disabled {
		state = "disabled"
	}
	pairs := []synth.Pair{
		{Key: "uid", Value: u.UID},
		{Key: "gid", Value: u.GID},
		{Key: "gids", Value: numbers(u.GIDs)},
		{Key: "groups", Value: u.Groups},
		{Key: "keys", Value: u.Keys},
		{Key: "state", Value: state},
	}
	if len(u.GroupGIDs) > 0 {
		pairs = append(pairs, synth.Pair{Key: "group-gids", Value: numbers(u.GroupGIDs)})
	}
	if u.MaxPriority != nil {
		pairs = append(pairs, synth.Pair{Key: "max-priority", Value: *u.MaxPriority})
	}
	if u.Shared {
		pairs = append(pairs, synth.Pair{Key: "shared", Value: "on"})
	}
	if u.Subject != "" {
		pairs = append(pairs, synth.Pair{Key: "oidc-issuer", Value: u.Issuer})
		pairs = append(pairs, synth.Pair{Key: "oidc-subject", Value: u.Subject})
	}
	return pairs
}

// settings is a user's ctl file, in the form that can be written back.
func settings(u account.User) []byte {
	priority, state := "default", "enable"
	if u.MaxPriority != nil {
		priority = fmt.Sprint(*u.MaxPriority)
	}
	if u.Disabled {
		state = "disable"
	}
	if u.Shared {
		state += "\nshared on"
	}
	gids := strings.Join(append([]string{"gids"}, numbers(u.GIDs)...), " ")
	return fmt.Appendf(nil, "uid %d\ngid %d\n%s\nmax-priority %s\n%s\n", u.UID, u.GID, gids, priority, state)
}

func numbers(ids []uint32) (words []string) {
	for _, id := range ids {
		words = append(words, fmt.Sprint(id))
	}
	return words
}

type groupsDir struct{ t *tree }

func (groupsDir) Key() string                              { return "auth/groups" }
func (groupsDir) Attr(context.Context) (synth.Attr, error) { return dirAttr, nil }

func (d groupsDir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	return d.t.list(ctx, "groups", after, limit)
}

func (d groupsDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if err := d.t.find(ctx, "groups", name); err != nil {
		return nil, err
	}
	return d.t.document("groups/"+name, maxGroupBytes), nil
}

// Create stores nothing before the file is closed, so that a refused write leaves no group.
func (d groupsDir) Create(ctx context.Context, name string, flags, _ uint32) (synth.Node, synth.Handle, error) {
	if err := policy.CheckName(name); err != nil {
		return nil, nil, dc.Wrap(err, "create", d.Key())
	}
	if err := d.t.change(ctx, account.Change{Path: "groups/" + name, Append: true, DryRun: true}); err != nil {
		return nil, nil, err
	}
	if flags&unix.O_TRUNC == 0 {
		flags |= unix.O_APPEND // another node may have created it meanwhile
	}
	file := d.t.document("groups/"+name, maxGroupBytes).(*document)
	h := file.open(ctx, flags)
	h.dirty = true
	return file, h, nil
}

// Reopen implements synth.Reopener, for a group that is being created.
func (d groupsDir) Reopen(ctx context.Context, name string, flags uint32) (synth.Node, synth.Handle, error) {
	file := d.t.document("groups/"+name, maxGroupBytes).(*document)
	h, err := file.Open(ctx, flags)
	return file, h, err
}

func (d groupsDir) Unlink(ctx context.Context, name string) error {
	return d.t.change(ctx, account.Change{Path: "groups/" + name, Remove: true})
}
