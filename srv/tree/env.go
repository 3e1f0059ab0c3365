package tree

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/auth/cache"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/internal/blockcache"
	"missingos/srv/internal/nodespace"
	"missingos/srv/replica"
)

// Env is what a node offers to its trees. Only Client, Meta and Fanout call other nodes. Everything else answers from
// what this node knows, at once and without a quorum.
type Env struct {
	Node    dc.NodeID
	Name    string // of this node
	Cluster string
	Address string // ip:port of this node on its own machine; what other nodes dial is in Directory
	Version string
	Worker  bool // this node holds no replica, block or key of the cluster
	// Dir is the node's directory. A tree keeps its files in a subdirectory of its own.
	Dir string
	// Mountpoint is where /dc is mounted, unless NoMount is set. The daemon must never open a file below it.
	Mountpoint string
	NoMount    bool
	// Door is where the requests of the mount come in. Mounted returns the mount, or nil while there is none.
	Door    *synth.Door
	Mounted func() *fs.Mounted

	Log *slog.Logger
	// Registry holds what the daemon's /metrics shows. Trees register their collectors in it and may gather from it.
	Registry *prometheus.Registry
	// Spans is where the mount, the client, the services and the replicas record requests. It starts off.
	Spans *span.Recorder
	// Fatal ends the daemon after a failure that it must not outlive.
	Fatal func(error)

	// Now is the cluster's time: the machine's clock, unless that is off.
	Now func() time.Time
	// ClockAgreed tells whether the cluster's time is known. Until then Now is the machine's clock, however wrong.
	ClockAgreed func() bool
	// ClockOffset is how far the machine's clock is ahead of the cluster's time. It is 0 until that is known.
	ClockOffset func() time.Duration
	// Disk describes the file system that holds Dir, as measured within the last second.
	Disk func() Disk
	// BlockCache is started and closed by /dc/data. The node takes its space back when needed, so that counts as free.
	BlockCache *blockcache.Cache
	// Caches has that one, and takes the others that are to count as free and to give way.
	Caches *nodespace.Caches
	// SpaceUsage says what takes the rest of the space.
	SpaceUsage *nodespace.Usage
	// Formats must allow the format of a release before anything that the release before it cannot safely ignore is
	// proposed, sent or stored. Trees read it through [Env.Gates].
	Formats dc.Formats
	// Format012 and Format013 are two gates of Formats.
	Format012, Format013 dc.Gate
	// Gate returns a gate that is open once all members run a release. The built-in trees use Formats instead.
	Gate func(Feature) dc.Gate
	// VersionsKnown tells whether this node has learned the versions of the cluster. Until then all gates are open.
	VersionsKnown func() bool
	// Authorize is the check that a request handler begins with.
	Authorize func(p dc.Principal, verb dc.Verb, path string) error
	// HealthReader says as whom a handler of the admin socket reads a file that shows the cluster's health. That is its
	// caller, or the daemon if root on a full member cannot log in for lack of a quorum. It may call the leader of meta.
	HealthReader func(ctx context.Context, path string) (dc.Principal, error)
	// Auth is this node's copy of the policy and of its logins.
	Auth *cache.Cache
	// Standing tells for whom another node may speak. It may call the leaders of meta and jobs.
	Standing guard.Standing
	// Audit adds a line to /dc/auth/audit. It does not block.
	Audit func(dc.AuditEvent)

	Client *client.Client
	Meta   *client.Meta
	Fanout *Fanout

	Directory Directory
	Replicas  Replicas
	// ReplicasOf is Replicas for a service whose requests name their group. Its Leading and Local find only groups of
	// one kind, so that no request can put a command into another kind's log.
	ReplicasOf func(kind string) Replicas
	// Map is the whole cluster map. It is shared and must not be changed.
	Map func() *dcpb.MetaMap
	// MetaRecord is the record of the meta group in the map, or nil. Unlike Map, it takes no time in a large cluster.
	MetaRecord func() *dcpb.MetaMapGroup
	// MapChanged gives a channel that is closed at the next change of the map.
	MapChanged func() <-chan struct{}
	// Removed tells whether a node has been removed, or shut out by a recovery.
	Removed func(dc.NodeID) bool
	// Writable lists by id the nodes that new data may be placed on. The list is shared and must not be changed.
	Writable func() []dc.NodeID
	// ReportedLinks are the faulty links that other nodes have told this one about.
	ReportedLinks func() []*dcpb.AdminLink
	// KnownStatus is what `dcctl status` shows when the meta group has no leader. It lists all nodes and groups.
	KnownStatus func() *dcpb.AdminStatusReply
	// Links lists the nodes that this node cannot reach or finds very slow, among those that it probes.
	Links func() []*dcpb.AdminLink
	// Notices are this node's lines in `dcctl status`: it was started from an old copy, or a second time.
	Notices func() []string
	// IssueTime is the time that this node puts into the certificates that it signs.
	IssueTime func() time.Time
	// Renewed gives a channel that is closed when this node's present certificate is replaced.
	Renewed func() <-chan struct{}
	// RenewalFailure says why this node keeps failing to renew its certificate; empty if it does not. It may be nil.
	RenewalFailure func() string

	// Dirs returns the names of the directories below /dc, of the trees that have been opened so far.
	Dirs func() []string
	// HTTP returns the handlers of the trees that have been opened so far.
	HTTP func() map[string]http.Handler
	// Ready says why the node cannot serve: it is starting or stopping, it has no contact with the leader of the meta
	// group, or a tree is not ready.
	Ready func() error
	// Ending tells Parts.Stop and Parts.Close why they are called.
	Ending func() Ending
	// Inherited is what the previous daemon has left at a planned restart. A tree takes its values when it is opened.
	Inherited *handover.State
	// Handover is where Parts.Stop and Parts.Close leave values for the next daemon. It returns nil unless that will
	// take over the mount and its open files.
	Handover func() *handover.State
}

// Gates is what a tree passes to its services. It is Formats, and also obeys an Env that has only the single gates.
func (e *Env) Gates() dc.Formats {
	return e.Formats.With(dc.Format012, e.Format012).With(dc.Format013, e.Format013)
}

// An Ending is a way in which a node ends.
type Ending int

// The endings.
const (
	Stopping   Ending = iota
	Restarting        // another daemon is expected to take over within seconds
	Aborting          // a test simulates a crash, so nothing is to be handed over
)

// A Feature puts something into logs or states that versions before Since do not know. A replica that meets what it
// does not know stops, so the feature is refused until every node runs a version that has it.
type Feature struct {
	Name  string
	Since dc.Version
}

// Disk is the state of a file system, in bytes.
type Disk struct {
	Free, Total, Reserve uint64
	// Shortage says why the node is full: it lacks space, inodes or descriptors, or the disk is read-only. It is empty
	// for a healthy node.
	Shortage string
}

// Check returns dc.NoSpace if writing that many bytes would reach into the reserve, or the node is full.
func (d Disk) Check(bytes uint64) error {
	if d.Shortage != "" {
		return dc.Errorf(dc.NoSpace, "write", "", "this node is full, since %s", d.Shortage)
	}
	if d.Free >= d.Reserve && d.Free-d.Reserve >= bytes {
		return nil
	}
	return dc.Errorf(dc.NoSpace, "write", "", "%d MiB are free on this node's disk, and its reserve is %d MiB",
		d.Free/dc.MiB, d.Reserve/dc.MiB)
}

// A Directory is a node's copy of the cluster map. It is kept on disk, so it is there without a quorum.
type Directory interface {
	// Members lists by id the nodes that have not been removed. It always includes this node. It takes time in
	// proportion to the size of the cluster.
	Members() []Member
	// Member finds a node by id, also one that has been removed.
	Member(dc.NodeID) (Member, bool)
	// Named finds a member by name.
	Named(name string) (Member, bool)
}

// A Member is a node of the cluster.
type Member struct {
	ID      dc.NodeID
	Name    string
	Address string
	Version string
	Labels  map[string]string // shared: it must not be changed
	Drain   bool
	Removed bool
	Worker  bool
	// Down says that the node does not answer this node's probes or, if this node does not probe it, that the leader of
	// the meta group had not heard from it when it last said so.
	Down bool
}

// Replicas are the replicas that are open on a node.
type Replicas interface {
	replica.Replicas
	// Local finds this node's replica of a group, leading or not. Its Local method reads without a quorum.
	Local(dc.GroupID) (replica.Replica, bool)
	// Status describes all of them, in the order of their groups. It wakes no hibernating group.
	Status() []ReplicaStatus
}

// ReplicaStatus describes a node's replica of one group.
type ReplicaStatus struct {
	Group      dc.GroupID
	Name, Kind string
	Nodes      []dc.NodeID // that should hold a replica
	Want       int         // how many replicas the group should have
	Voters     int
	VoterNodes []dc.NodeID

	Leader          dc.NodeID // 0 if none is known
	Leading         bool
	Term            dc.Term
	Commit, Applied dc.Index
	Rebuilding      bool
	Differing       []dc.NodeID   // on the leader: the replicas whose content was wrong at the last comparison
	Uncompared      []dc.NodeID   // on the leader: the replicas that did not finish the last comparison
	Undecided       bool          // on the leader: the replicas differed then, and no majority agreed
	TransferStalled time.Duration // for how long a transfer of the state to this replica has made no progress
	// NoQuorumSince is since when the group has had no leader. It is zero if it has one, and during an ordinary
	// election or start.
	NoQuorumSince time.Time
}
