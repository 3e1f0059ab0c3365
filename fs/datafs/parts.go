package datafs

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/background"
	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/control"
	"missingos/fs/datafs/internal/daemonfs"
	"missingos/fs/datafs/internal/holders"
	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/quota"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/datafs/internal/snapshots"
	"missingos/fs/datafs/internal/trash"
	"missingos/fs/synth"
)

// parts are the packages below internal that all connections of a node use. doc.go has their map.
type parts struct {
	node     *service.Node
	rights   *permit.Checker
	requests request.Node
	async    *background.Group
	losses   *losses.Losses
	misses   listing.Missed
	blocks   *blocks.Cache
	trash    *trash.Trashes
	volumes  *holders.Holders
	quotas   *quota.Accounts
	controls *control.Node
}

// makeParts makes each from those before it.
func (s *shared) makeParts() {
	cfg := &s.cfg
	s.node = &service.Node{
		Service: cfg.Service, Features: service.FeaturesOf(cfg.Service),
		ID: cfg.Node, Worker: cfg.Worker, Formats: cfg.Formats, Log: cfg.Log,
	}
	s.rights = permit.New(cfg.Auth, s.node.Features)
	s.async = background.New(cfg.Node)
	s.losses = losses.New(cfg.Log)
	s.blocks = blocks.New(blocks.Config{
		Store: cfg.Service, Node: cfg.Node, Worker: cfg.Worker, Disk: cfg.Cache, Permit: s.rights.PermitCached,
		Background: s.async,
	})
	s.trash = trash.New(s.node)
	s.volumes = holders.New(s.node, cfg.Volumes)
	s.quotas = quota.New(s.node, s.trash, quotaCore{s})
	s.controls = control.New(control.Config{
		Node: s.node, Rights: s.rights, Requests: &s.requests, Quotas: s.quotas, Trash: s.trash, Holders: s.volumes,
		Writeback: s.writeback, Cache: cfg.Cache, Path: cfg.Path, OwnLocks: turnByte,
	})
}

// view makes the FS of one connection, with the parts that belong to it alone.
func (s *shared) view(door *synth.Door, guest bool) *FS {
	f := &FS{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), shared: s, door: door, guest: guest,
		kernel: kernelcache.New(s.cfg.Service, guest), handles: map[uint64]*handle{}, dirs: map[uint64]*dirHandle{},
	}
	f.req = s.requests.NewConn(door, guest, s.rights, origin{f})
	f.files = daemonfs.New(daemonfs.Config{
		Node: s.node, Rights: s.rights, Quotas: s.quotas, Holders: s.volumes, Blocks: s.blocks, Core: daemonCore{f},
	})
	f.snapshots = snapshots.New(snapshots.Config{
		Node: s.node, Rights: s.rights, Blocks: s.blocks, Door: door, Requests: f.req, Core: snapshotCore{f},
	})
	return f
}
