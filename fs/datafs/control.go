package datafs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/url"
	"path"
	"strconv"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const snapshotsName = "snapshots"

// controlKey is the format of the key of a directory's .dc.
const controlKey = "data/%d/.dc"

// Control is the hidden .dc of a directory. Hand it to fs.Mount as Config.DataControl.
func (f *FS) Control(node uint64) synth.Dir {
	dir, key := file.Ino(node), fmt.Sprintf(controlKey, node)
	children := []synth.Named{
		{Name: "ctl", Node: ctlFile{f.ctl(key+"/ctl", dir, dc.Principal{}), f, dir, f.ctl}},
		{Name: "create", Node: ctlFile{f.creator(key+"/create", dir, dc.Principal{}), f, dir, f.creator}, Hidden: true},
		{Name: "watch", Node: f.watchFile(key+"/watch", dir)},
		{Name: snapshotsName, Node: synth.Static(key + "/" + snapshotsName)}, // to be listed; see LookupControl
		{Name: "where", Node: whereDir{synth.Static(key + "/where"), f, dir, "where", nodeList}},
		{Name: "pieces", Node: whereDir{synth.Static(key + "/pieces"), f, dir, "pieces", pieceList}, Hidden: true},
	}
	if dir == file.Root {
		children = append(children, synth.Named{Name: "locks", Node: synth.Value("data/.dc/locks", synth.ValueSpec{Read: f.listLocks})})
		children = append(children, synth.StatusFiles("stat", "data/.dc/stat", f.sums)...)
		children = append(children, synth.StatusFiles("writeback", "data/.dc/writeback", f.writebackStats)...)
	} else {
		children = append(children, synth.Named{Name: "stat", Node: f.tallyFile(key+"/stat", dir, synth.StatusText)})
		children = append(children, synth.Named{Name: "stat.json", Node: f.tallyFile(key+"/stat.json", dir, synth.StatusJSON)})
	}
	children = append(children, f.cacheFiles(key, dir == file.Root)...)
	trash := trashLink{key + "/" + trashName, f, dir}
	return controlDir{synth.Static(key, append(children, synth.Named{Name: trashName, Node: trash})...), trash}
}

// LookupControl answers a lookup in the synthetic directory with a key, if that is a .dc and the name leads back here.
func (f *FS) LookupControl(
	cancel <-chan struct{}, h *fuse.InHeader, key, name string, out *fuse.EntryOut,
) (_ fuse.Status, answered bool) {
	var dir file.Ino
	if _, err := fmt.Sscanf(key, controlKey+"\n", &dir); err != nil {
		return fuse.OK, false
	}
	switch name {
	case trashName:
		return f.lookupTrash(cancel, h, dir, out)
	case snapshotsName:
		return f.snapshots.LookupTop(cancel, h, dir, out), true
	}
	return fuse.OK, false
}

// caller is the principal of a call to a control file, with its groups, which the kernel does not tell. A task has brought its own.
func (f *FS) caller(ctx context.Context) dc.Principal {
	p, _ := dc.PrincipalOf(ctx)
	if p.UID != 0 && p.Job == "" && p.Groups == nil {
		p.Groups = f.req.Groups(p.PID, p.UID, p.GID)
	}
	return p
}

// opener is caller for a control file, which keeps its opener's groups over a restart.
func (f *FS) opener(ctx context.Context) dc.Principal {
	who := f.caller(ctx)
	if who.UID != 0 {
		synth.KeepGroups(ctx, who.Groups)
	}
	return who
}

// A ctlFile acts for who opened it, not for who writes: anybody may open it, and could make it the standard error of a set-uid program.
type ctlFile struct {
	synth.Node
	fs  *FS
	dir file.Ino
	as  func(key string, dir file.Ino, who dc.Principal) synth.File
}

// Parallel keeps a long clone from holding up the other users of the file in the kernel.
func (ctlFile) Parallel() bool { return true }

// Open refuses a user 0 who is not all that the machine takes it for. Elsewhere the kernel checks first; of the names in a tree it never hears.
func (c ctlFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	who := c.fs.opener(synth.WithGroups(ctx)) // a task on the host that acts as a user brings no groups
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
	do          func(f *FS, ctx context.Context, dir file.Ino, args []string) error
}

func actions() []action {
	return []action{
		{"clone", "SRC NAME", (*FS).cloneTree},
		{"remove-tree", "NAME", (*FS).removeTree},
		{"snapshot", "NAME", (*FS).takeSnapshot},
		{"drop-snapshot", "NAME", (*FS).dropSnapshot},
		{"rollback", "NAME", (*FS).rollBack},
		{"trust-disk", "", (*FS).trustDisk},
		{"restore-disk", "NAME [new] [untrusted]", (*FS).restoreDisk},
	}
}

func (f *FS) ctl(key string, dir file.Ino, who dc.Principal) synth.File {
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

func (f *FS) removeTree(ctx context.Context, dir file.Ino, args []string) error {
	name, err := oneName(args)
	if err != nil {
		return err
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return err
	}
	return f.unlinkTree(ctx, dir, name)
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

// sums tells of all groups together what statfs does, and whether that is as of now.
func (f *FS) sums(ctx context.Context) ([]synth.Pair, error) {
	sp, err := f.cfg.Service.Space(ctx)
	return []synth.Pair{
		{Key: "files", Value: sp.Inodes},
		{Key: "bytes", Value: sp.Used},
		{Key: "free_bytes", Value: sp.Free},
		{Key: "groups", Value: sp.Groups},
		{Key: "groups_silent", Value: sp.Silent},
	}, err
}

var oneColumn = strings.NewReplacer("\t", "%09", "\n", "%0A")

// listLocks gives a line a lock. Columns, by tabs: path, held or waiting, exclusive or shared, node, pid, flock or fcntl, bytes, inode.
func (f *FS) listLocks(ctx context.Context) ([]byte, error) {
	all, err := f.cfg.Service.Locks(dc.WithPrincipal(ctx, f.caller(ctx)))
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	for _, l := range all {
		if l.Start >= turnByte { // the daemon's own
			continue
		}
		state, mode, call, end := "held", "shared", "fcntl", ""
		if l.Waiting {
			state = "waiting"
		}
		if l.Exclusive {
			mode = "exclusive"
		}
		if l.Flock {
			call = "flock"
		}
		if l.End != file.LockEnd {
			end = strconv.FormatUint(l.End, 10)
		}
		fmt.Fprintf(&b, "%s\t%s\t%s\t%s\t%d\t%s\t%d-%s\t%d\n", cmp.Or(oneColumn.Replace(l.Path), "?"), state, mode, l.Node, l.PID, call, l.Start, end, uint64(l.Ino))
	}
	return b.Bytes(), nil
}

// ctlPath returns the path below /dc of a directory's ctl file; "" if it cannot be found.
func (f *FS) ctlPath(ctx context.Context, dir file.Ino) string {
	name := f.node.PathOf(ctx, dir)
	if name == "" {
		return ""
	}
	return path.Join(name, ".dc/ctl")
}

// cacheFiles are .dc/cache and its twin. Every directory has them, for tasks that see only a part of the tree.
func (f *FS) cacheFiles(key string, listed bool) []synth.Named {
	files := synth.StatusFiles("cache", key+"/cache", f.cacheStatus)
	for i := range files {
		files[i].Hidden = !listed
	}
	return files
}

func (f *FS) cacheStatus(context.Context) ([]synth.Pair, error) {
	var s file.CacheStatus
	if f.cfg.Cache != nil {
		s = f.cfg.Cache.Status()
	}
	return []synth.Pair{
		{Key: "limit_bytes", Value: s.LimitBytes},
		{Key: "bytes", Value: s.Bytes},
		{Key: "blocks", Value: s.Blocks},
		{Key: "pending_bytes", Value: s.PendingBytes},
		{Key: "hit_bytes", Value: s.HitBytes},
		{Key: "miss_bytes", Value: s.MissBytes},
		{Key: "dropped_bytes", Value: s.DroppedBytes},
		{Key: "errors", Value: s.Errors},
	}, nil
}
