package control

import (
	"context"
	"net/url"
	"path"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A ctlFile acts for who opened it, not for who writes: anybody may open it, and could make it the standard error of a
// set-uid program.
type ctlFile struct {
	synth.Node
	files *Files
	dir   file.Ino
	as    func(key string, dir file.Ino, who dc.Principal) synth.File
}

// Parallel keeps a long clone from holding up the other users of the file in the kernel.
func (ctlFile) Parallel() bool { return true }

// Open refuses a user 0 who is not all that the machine takes it for. Elsewhere the kernel checks first; of the names
// in a tree it never hears.
func (c ctlFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	who := c.files.opener(synth.WithGroups(ctx)) // a task on the host that acts as a user brings no groups
	if who.UID == 0 && flags&unix.O_ACCMODE != unix.O_RDONLY && !synth.Reopened(ctx) && !synth.Privileged(ctx) {
		return nil, dc.Errorf(dc.Denied, "open", ".dc/ctl",
			"user 0 needs CAP_DAC_OVERRIDE and CAP_FOWNER to write to it, and tasks and containers do not have them "+
				"here; use rm -rf")
	}
	return c.as(c.Key(), c.dir, who).Open(ctx, flags)
}

// An action is a command of a directory's ctl file that is not a setting. Its ctx names the user who opened the file.
type action struct {
	name, usage string
	do          func(f *Files, ctx context.Context, dir file.Ino, args []string) error
}

func actions() []action {
	return []action{
		{"clone", "SRC NAME", (*Files).cloneTree},
		{"remove-tree", "NAME", (*Files).removeTree},
		{"snapshot", "NAME", (*Files).takeSnapshot},
		{"drop-snapshot", "NAME", (*Files).dropSnapshot},
		{"rollback", "NAME", (*Files).rollBack},
		{"trust-disk", "", (*Files).trustDisk},
		{"restore-disk", "NAME [new] [untrusted]", (*Files).restoreDisk},
	}
}

func (f *Files) ctl(key string, dir file.Ino, who dc.Principal) synth.File {
	all := actions()
	for _, s := range settings {
		all = append(all, action{s.name, s.usage, s.set})
	}
	commands := make([]synth.Command, len(all))
	for i, a := range all {
		commands[i] = synth.Command{Name: a.name, Usage: a.usage, Do: func(ctx context.Context, args []string) error {
			return a.do(f, synth.WithGuestFence(dc.WithPrincipal(ctx, who)), dir, args)
		}}
		commands[i].Unaudited = a.name == "clone" || a.name == "remove-tree" // they are cp -r and rm -r
	}
	return synth.Ctl(key, synth.CtlSpec{
		Path: ".dc/ctl", WholeLines: true, Commands: commands, Long: "clone rollback snapshot",
		Settings: func(ctx context.Context) ([]byte, error) { return f.showSettings(ctx, dir, commands) },
		Locate:   func(ctx context.Context) string { return f.ctlPath(ctx, dir) },
	})
}

func (f *Files) removeTree(ctx context.Context, dir file.Ino, args []string) error {
	name, err := oneName(args)
	if err != nil {
		return err
	}
	if err := f.core.KeepOrder(ctx); err != nil {
		return err
	}
	return f.core.RemoveTree(ctx, dir, name)
}

// oneName decodes the only argument of a command.
func oneName(args []string) (string, error) {
	if len(args) != 1 { // "my files" must not remove "my"
		return "", dc.Errorf(dc.Invalid, "", "", "expected one name; write a space in the name as %%20")
	}
	return unescapeName(args[0])
}

func unescapeName(word string) (string, error) {
	name, err := url.PathUnescape(word)
	if err != nil {
		return "", dc.Errorf(dc.Invalid, "", "", "%w; write a %% in a name as %%25", err)
	}
	return name, nil
}

// ctlPath returns the path below /dc of a directory's ctl file; "" if it cannot be found.
func (f *Files) ctlPath(ctx context.Context, dir file.Ino) string {
	name := f.cfg.Node.PathOf(ctx, dir)
	if name == "" {
		return ""
	}
	return path.Join(name, ".dc/ctl")
}
