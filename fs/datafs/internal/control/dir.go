package control

import (
	"context"
	"fmt"
	"sync"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/holders"
	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/datafs/internal/trash"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The names in a .dc that lead to other trees. Their lookups do not come here.
const (
	SnapshotsName = "snapshots"
	TrashName     = "trash"
)

// controlKey is the format of the key of a directory's .dc.
const controlKey = "data/%d/.dc"

// Core is what the control files need of a connection.
type Core interface {
	// KeepOrder comes before a change, so that a crash cannot keep it and lose an earlier write.
	KeepOrder(ctx context.Context) error
	// PublishAll publishes what has been written on this node.
	PublishAll(ctx context.Context) error
	// SyncDeferred makes this node's changes with write-back durable.
	SyncDeferred(ctx context.Context, ino file.Ino) error
	// RemoveTree removes a name of any kind, into the trash if there is one.
	RemoveTree(ctx context.Context, dir file.Ino, name string) error
	// LostName tells of an inode whose last name has gone, unless that is 0.
	LostName(gone file.Ino)
}

// Writeback is the part of datafs.Writeback that is shown or waited for here.
type Writeback interface {
	Sync(ctx context.Context, ino file.Ino) error
	CheckTree(ctx context.Context, ino file.Ino) error
	FailedTrees(ctx context.Context) []string
	Stats() file.WritebackStats
}

// Config is what the control files of a node need.
type Config struct {
	Node      *service.Node
	Rights    *permit.Checker
	Requests  *request.Node
	Quotas    *quota.Accounts
	Trash     *trash.Trashes
	Holders   *holders.Holders
	Writeback Writeback   // optional
	Cache     blocks.Disk // optional
	Path      string      // where the filesystem is mounted, if that is known
	// OwnLocks is the first byte of the daemon's own locks, which are not listed.
	OwnLocks uint64
}

// A Node is what the control files of all connections of a node have in common.
type Node struct {
	cfg       Config
	watches   watchCount
	rollbacks sync.Map // the *rollback.Progress of each directory that this node is rolling back
}

// New makes it.
func New(cfg Config) *Node { return &Node{cfg: cfg} }

// Files are the control files of one connection.
type Files struct {
	*Node
	core Core
}

// Files makes them.
func (n *Node) Files(core Core) *Files { return &Files{n, core} }

// DirOf tells which directory a key is the .dc of.
func DirOf(key string) (dir file.Ino, ok bool) {
	_, err := fmt.Sscanf(key, controlKey+"\n", &dir)
	return dir, err == nil
}

// Dir is the hidden .dc of a directory.
func (f *Files) Dir(dir file.Ino) synth.Dir {
	key := fmt.Sprintf(controlKey, uint64(dir))
	children := []synth.Named{
		{Name: "ctl", Node: ctlFile{f.ctl(key+"/ctl", dir, dc.Principal{}), f, dir, f.ctl}},
		{Name: "create", Node: ctlFile{f.creator(key+"/create", dir, dc.Principal{}), f, dir, f.creator}, Hidden: true},
		{Name: "watch", Node: f.watchFile(key+"/watch", dir)},
		{Name: SnapshotsName, Node: synth.Static(key + "/" + SnapshotsName)}, // only to be listed
		{Name: "where", Node: whereDir{synth.Static(key + "/where"), f, dir, "where", nodeList}},
		{Name: "pieces", Node: whereDir{synth.Static(key + "/pieces"), f, dir, "pieces", pieceList}, Hidden: true},
	}
	if dir == file.Root {
		locks := synth.Value("data/.dc/locks", synth.ValueSpec{Read: f.listLocks})
		children = append(children, synth.Named{Name: "locks", Node: locks})
		children = append(children, synth.StatusFiles("stat", "data/.dc/stat", f.sums)...)
		children = append(children, synth.StatusFiles("writeback", "data/.dc/writeback", f.writebackStats)...)
	} else {
		children = append(children,
			synth.Named{Name: "stat", Node: f.tallyFile(key+"/stat", dir, synth.StatusText)},
			synth.Named{Name: "stat.json", Node: f.tallyFile(key+"/stat.json", dir, synth.StatusJSON)})
	}
	children = append(children, f.cacheFiles(key, dir == file.Root)...)
	link := trashLink{key + "/" + TrashName, f, dir}
	return controlDir{synth.Static(key, append(children, synth.Named{Name: TrashName, Node: link})...), link}
}

// caller is the principal of a call to a control file, with its groups, which the kernel does not tell. A task has
// brought its own.
func (f *Files) caller(ctx context.Context) dc.Principal {
	p, _ := dc.PrincipalOf(ctx)
	if p.UID != 0 && p.Job == "" && p.Groups == nil {
		p.Groups = f.cfg.Requests.Groups(p.PID, p.UID, p.GID)
	}
	return p
}

// opener is caller for a control file, which keeps its opener's groups over a restart.
func (f *Files) opener(ctx context.Context) dc.Principal {
	who := f.caller(ctx)
	if who.UID != 0 {
		synth.KeepGroups(ctx, who.Groups)
	}
	return who
}
