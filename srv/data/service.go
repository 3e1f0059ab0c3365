package data

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// A Deleter tells a node to delete blocks. client.Data is one.
type Deleter interface {
	DeleteBlocks(ctx context.Context, node dc.NodeID, ids []file.BlockID) error
}

// Config is what the metadata service needs.
type Config struct {
	Replicas replica.Replicas
	Deleter  Deleter
	Node     dc.NodeID // this one
	// Groups reaches the other data groups. Without it there must be none.
	Groups Groups
	// Spread says dc.Unsupported while some node of the cluster knows only one data group. Default: all know more.
	Spread func() error
	// Full says dc.Unsupported while some node of the cluster cannot apply commands of version 2. Default: all can.
	Full func() error
	// Locks says dc.Unsupported while some node of the cluster knows no locks across nodes. Default: all do.
	Locks func() error
	// Trees and Repairs say dc.Unsupported while some node of the cluster cannot remove trees, or repair metadata. Default: all can.
	Trees, Repairs func() error
	// LockExpiry is how long a mount that has locks may be silent before they are given to others. Default file.LockExpiry.
	LockExpiry time.Duration
	// Grace is how long a new leader purges nothing, and how long a silent session keeps its files open. Default file.OpenGrace.
	Grace time.Duration
	// Lease is how long leases on files last unless they are renewed. Default lease.TTL.
	Lease time.Duration
	// Leases says dc.Unsupported while some node of the cluster would not respect leases as a leader. Default: all do.
	Leases  func() error
	Care    CareConfig
	Compact CompactConfig
	Planner PlannerConfig
	Access  AccessConfig
	Log     *slog.Logger // default: discard

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate
	// CheckUnread, if set, returns dc.Busy if a job has a disk of a snapshot as a volume. The error is for who.
	CheckUnread func(ctx context.Context, who dc.Principal, s file.Snapshot) error
	// HandOver, if set, calls HandOver on the leader of a group.
	HandOver func(ctx context.Context, g dc.GroupID, term dc.Term, sessions []uint64) error
}

// Service serves the data groups that this node leads.
type Service struct {
	dcpb.UnimplementedDataServer
	cfg Config

	leaders replica.Leaders[term]
	foreign ancestorCache
	drops   drops
	watched atomic.Int32 // how many groups keep a log of changes here

	mu      sync.Mutex
	opens   map[dc.GroupID]*opens
	tables  map[dc.GroupID]*lease.Table
	written map[dc.GroupID]*writeLog
}

var _ dcpb.DataServer = (*Service)(nil)

// New makes the service. Its [Service.Kind] runs it; Deleter may be set later by [Service.SetDeleter], before the node serves.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Trees == nil {
		cfg.Trees = func() error { return nil }
	}
	if cfg.Repairs == nil {
		cfg.Repairs = func() error { return nil }
	}
	if cfg.Spread == nil {
		cfg.Spread = func() error { return nil }
	}
	if cfg.Grace == 0 {
		cfg.Grace = file.OpenGrace
	}
	if cfg.LockExpiry == 0 {
		cfg.LockExpiry = file.LockExpiry
	}
	return &Service{
		cfg: cfg, opens: map[dc.GroupID]*opens{}, tables: map[dc.GroupID]*lease.Table{},
		written: map[dc.GroupID]*writeLog{},
	}
}

// SetReplicas and SetDeleter complete a Config whose parts are made from the service itself. They must be called before it serves.
func (s *Service) SetReplicas(r replica.Replicas) { s.cfg.Replicas = r }

// SetDeleter says how nodes are told to delete blocks; see [Service.SetReplicas].
func (s *Service) SetDeleter(d Deleter) { s.cfg.Deleter = d }

// SetGroups says how other groups are reached; see [Service.SetReplicas].
func (s *Service) SetGroups(g Groups) { s.cfg.Groups = g }

// SetCare says how blocks are cared for; see [Service.SetReplicas].
func (s *Service) SetCare(c CareConfig) { s.cfg.Care = c }

// SetCompact says how files are compacted; see [Service.SetReplicas].
func (s *Service) SetCompact(c CompactConfig) { s.cfg.Compact = c }

// SetPlanner says how groups are made and slots moved; see [Service.SetReplicas].
func (s *Service) SetPlanner(c PlannerConfig) { s.cfg.Planner = c }

// Kind says how a node runs data groups.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name:       dc.KindData,
		Machine:    func() storage.Machine { return data.Watched(func() bool { return s.watched.Load() > 0 }) },
		Lead:       s.lead,
		Applied:    s.applied,
		Applying:   s.applying,
		WriteAfter: replica.WriteSoon,
		Register:   func(r grpc.ServiceRegistrar) { dcpb.RegisterDataServer(r, s) },
		Blocks:     s.describeBlocks,
	}
}

func (s *Service) applied(g dc.GroupID, _ dc.Index, events []any) {
	s.appliedTo(g, events)
	t := s.leaders.Of(g)
	if t == nil {
		return
	}
	t.applied.Add(1)
	t.hearSnapshots(events)
	t.unsent.hear(events)
	t.hearSchedules(events)
	for _, e := range events {
		switch e := e.(type) {
		case data.RelayoutQueued, data.Arrived:
			chans.Wake(t.relayout)
		case data.Changes:
			t.changes.record(e)
		}
	}
	if t.care != nil {
		t.care.Hear(events)
	}
	if !slices.ContainsFunc(events, func(e any) bool { _, ok := e.(data.Orphaned); return ok }) {
		return
	}
	chans.Wake(t.kick)
}

// admit finds the replica that a request is for, and who asks. It is the one place where requests to the metadata service are
// admitted: a caller must name the node it speaks from; what it may do with an inode the machine decides by the inode's mode.
func (s *Service) admit(op string, h *dcpb.Header) (replica.Replica, *command.DataCaller, error) {
	return s.admitTo(dc.VerbUse, op, h)
}

func (s *Service) admitTo(verb dc.Verb, op string, h *dcpb.Header) (replica.Replica, *command.DataCaller, error) {
	p, err := rpc.Authorize(h, verb, "data")
	if err != nil {
		return nil, nil, dc.Wrap(err, op, "")
	}
	r, err := s.cfg.Replicas.Leading(dc.GroupID(h.GetGroup()))
	if err != nil {
		return nil, nil, err
	}
	if !s.leases(r.Group()).Leading() {
		return nil, nil, dc.Errorf(dc.Unavailable, op, "", "this node is about to lead the group")
	}
	return r, &command.DataCaller{Uid: p.UID, Gid: p.GID, Groups: p.Groups}, nil
}

// view admits a read, runs fn on a linearizable view, and waits until what it saw may be seen by all: fn says what the answer is about. The grant for the answer,
// of a caller who wants one, is nil if there was an error.
func (s *Service) view(ctx context.Context, op string, h *dcpb.Header, fn func(storage.Reader, *command.DataCaller, *look) error) (*dcpb.DataGrant, error) {
	r, who, err := s.admit(op, h)
	if err != nil {
		return nil, err
	}
	l := s.look(h)
	read := func(rd storage.Reader) error { return fn(rd, who, l) }
	err = r.View(ctx, read)
	for err == nil && l.recall != 0 {
		if err = s.recallInode(ctx, r, l.recall, 0); err == nil {
			l = s.look(h)
			err = r.View(ctx, read)
		}
	}
	// The end of the term ends the wait, but not the leases.
	if wait := cmp.Or(l.table.Settle(ctx, l.inos...), l.table.Lasts()); wait != nil {
		return nil, wait
	}
	if err != nil {
		return nil, err
	}
	return l.grant(), nil
}

// viewOf is view for an answer about an inode. It waits while that is lent: it may have been changed already.
func (s *Service) viewOf(ctx context.Context, op string, h *dcpb.Header, n uint64, fn func(storage.Reader, *command.DataCaller, *look) error) (*dcpb.DataGrant, error) {
	ino := file.Ino(n)
	if r, _, err := s.admit(op, h); err == nil { // view reports the error
		lease.BeforeRead(ctx, s.leases(r.Group()), rpc.Principal(h).Node, ino)
	}
	for wait := (backoff{}); ; {
		lent := false
		grant, err := s.view(ctx, op, h, func(rd storage.Reader, who *command.DataCaller, l *look) error {
			share := data.LoadShare(rd)
			if !share.Free(ino) {
				lent = share.Lent(ino)
				return data.NotFree(ino)
			}
			if l.meets(rd, ino) {
				return nil
			}
			s.served(h, share.SlotOf(ino))
			l.about(n)
			return fn(rd, who, l)
		})
		if !lent {
			return grant, err
		}
		if err := wait.pause(ctx, op); err != nil {
			return nil, err
		}
	}
}

// change admits a mutation, replicates it and answers with what became of the inode.
func (s *Service) change(ctx context.Context, op string, h *dcpb.Header, now int64, c *command.DataCommand) (*dcpb.DataAttrReply, error) {
	r, who, err := s.admit(op, h)
	if err != nil {
		return nil, err
	}
	if c.Version, err = s.version(c); err != nil {
		return nil, err
	}
	c.Caller, c.Now = who, now
	res, err := s.afterWrites(ctx, r, h, c)
	if err != nil {
		return nil, err
	}
	if err := s.afterChange(ctx, h, c); err != nil {
		return nil, err
	}
	out := reply(res)
	s.fresh(ctx, r, h, out)
	return out, nil
}

// version is the version to propose c with: the newest that all nodes of the cluster know, or an error if c needs a newer one.
func (s *Service) version(c *command.DataCommand) (uint32, error) {
	switch data.Needs(c) {
	case data.TreeVersion:
		return data.TreeVersion, s.cfg.Trees()
	case data.CompactVersion:
		return data.CompactVersion, s.cfg.Compact.allowed()
	case data.WritebackVersion:
		return data.WritebackVersion, s.cfg.Formats.Check(dc.Format012)
	}
	if s.cfg.Full == nil {
		return data.Version, nil
	}
	err := s.cfg.Full()
	if err == nil {
		return data.Version, nil
	}
	if data.Needs(c) > 1 {
		return 0, err
	}
	return 1, nil
}

// frees tells whether a command makes room, so that it is accepted when the disk has reached its reserve.
func frees(c *command.DataCommand) bool {
	switch op := c.Op.(type) {
	case *command.DataCommand_Unlink, *command.DataCommand_RemoveXattr, *command.DataCommand_Purge, *command.DataCommand_Forget, *command.DataCommand_Relocate,
		*command.DataCommand_Prune, *command.DataCommand_LockEpoch, *command.DataCommand_LockSession,
		*command.DataCommand_Lend, *command.DataCommand_Settle, *command.DataCommand_Recall, *command.DataCommand_Settled, *command.DataCommand_Leave,
		*command.DataCommand_Planner, *command.DataCommand_Expire, *command.DataCommand_TrashUse,
		*command.DataCommand_RaiseFences:
		return true
	case *command.DataCommand_Undelegate:
		return true
	case *command.DataCommand_Configure, *command.DataCommand_Relayout: // fewer copies, or a shorter time in the trash
		return true
	case *command.DataCommand_Rename: // or the trash would be emptied to make room for a restore
		return c.Discard.GetRestoring()
	case *command.DataCommand_Disk: // a disk must be mounted before anything in it can be deleted
		return true
	case *command.DataCommand_Commit:
		return trimsDisk(op.Commit)
	case *command.DataCommand_Arrive:
		return op.Arrive.Step != command.DataArrive_STEP_ROWS
	case *command.DataCommand_SnapshotList, *command.DataCommand_Pin, *command.DataCommand_DropVersions:
		return true
	case *command.DataCommand_CatalogStep:
		return op.CatalogStep.Step != command.DataCatalogStep_STEP_BEGIN
	case *command.DataCommand_CloneTree:
		return op.CloneTree.Step == command.DataCloneTree_STEP_CANCEL
	case *command.DataCommand_SetAttr:
		return op.SetAttr.Size != nil && *op.SetAttr.Size == 0
	}
	return false
}

func propose(ctx context.Context, r replica.Replica, id dc.RequestID, c *command.DataCommand) (*command.DataResult, error) {
	if frees(c) {
		ctx = replica.Freeing(ctx)
	}
	body := command.Append(nil, c)
	if len(body) > dc.MaxCommandBytes {
		return nil, dc.Errorf(dc.TooLarge, "data", "", "a command of %d bytes exceeds the limit of %d", len(body), dc.MaxCommandBytes)
	}
	out, err := r.Propose(ctx, id, body)
	if err != nil {
		return nil, err
	}
	res := &command.DataResult{}
	if err := command.Unmarshal(out, res); err != nil {
		return nil, dc.Errorf(dc.Internal, "data", "", "decode result of %T: %w", c.Op, err)
	}
	return res, nil
}

func reply(res *command.DataResult) *dcpb.DataAttrReply {
	return &dcpb.DataAttrReply{Attr: attr(res.Inode), Existed: res.Existed, Offset: res.Offset, Gone: res.Gone, TimesSet: res.TimesSet}
}

func attr(in *command.DataInode) *dcpb.DataAttr {
	if in == nil {
		return nil
	}
	return &dcpb.DataAttr{
		Ino: in.Ino, Mode: in.Mode, Nlink: in.Nlink, Uid: in.Uid, Gid: in.Gid, Rdev: in.Rdev, Size: in.Size, Allocated: in.Allocated,
		Atime: in.Atime, Mtime: in.Mtime, Ctime: in.Ctime, Btime: in.Btime, Parent: in.Parent, Version: in.Version,
		Reductions: in.Reductions, Disk: in.Disk,

		Trash: in.Trash, IsTrash: data.IsTrash(in), Quotas: data.QuotasOf(in),
		Layout:   uint32(data.LayoutOf(in)),
		ImageUid: in.ImageUid, ImageGid: in.ImageGid,
		Acl: data.HasACL(in), Xattrs: in.XattrBytes > 0, Settings: dcpb.NewDataSettings(data.SettingsOf(in)),
	}
}
