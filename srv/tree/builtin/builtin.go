// Package builtin lists the trees of dcd and wires each to its service, its client and its files, in one file a tree.
// Package tree describes how to add one.
package builtin

import (
	"sync/atomic"
	"time"

	"missingos/fs/datafs"
	"missingos/scheduler/driver"
	"missingos/srv/auth"
	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/writeback"
	"missingos/srv/debug/when"
	"missingos/srv/internal/address"
	"missingos/srv/internal/frontend"
	"missingos/srv/logs"
	logservice "missingos/srv/logs/service"
	"missingos/srv/metrics"
	"missingos/srv/proc"
	"missingos/srv/proc/host"
	"missingos/srv/stash"
	"missingos/srv/svc"
	"missingos/srv/trace"
	"missingos/srv/tree"
	"missingos/srv/web"
	"missingos/storage/block"
)

// Settings are the settings of the trees. cmd/dcd fills them from flags, and the node passes them on unread. The zero
// value gives every tree with its defaults.
type Settings struct {
	Trace trace.Settings
	Web   web.Config
	// Syslog is the HOST:PORT at which /dc/log receives syslog messages; "" is none.
	Syslog  string
	Metrics metrics.Settings
	// DNS is the HOST:PORT at which the node answers for the zone "dc."; "" is none.
	DNS string
	// Disks are the directories of further disks for blocks.
	Disks DiskList
	// CacheBytes is the disk space for blocks of other nodes. 0 is a tenth of the disk, and a negative number none.
	CacheBytes int64
	// NoLongEntries has the kernel keep the files of /dc/data only briefly.
	NoLongEntries bool
	// NestedContainers lets the node's tasks make user namespaces.
	NestedContainers bool
	// These are those of driver.Config, separated by commas so that Settings stays comparable.
	CDIDirs, DefaultDevices, FollowMounts string
	// TaskCgroup is the directory of the delegated cgroup below which tasks run; "" is none.
	TaskCgroup string
	// AddressHook is the program that is run when the node takes or leaves a floating address; "" is none.
	AddressHook string
}

// Core are the settings of trees that node.Config has as fields of its own, and documents.
type Core struct {
	DeadAfter, SessionTTL, ScrubEvery time.Duration
	RepairRate, StoreBytes            int64
	Labels                            map[string]string
	Shim, Keeper                      []string
}

// A set is the trees of one node. A tree's Open leaves here what later trees build on.
type set struct {
	settings Settings
	core     Core

	auth   *auth.Service
	locks  *client.Lock
	data   *client.Data
	store  *block.Set
	blocks *data.Blocks // serves store
	files  datafs.Files // /dc/data by path
	dataFS *datafs.FS
	stash  stash.Files // for job output and sealed segments
	tables *client.KV
	topics *client.Topics
	jobs   *client.Jobs
	tasks  *driver.Driver // nil if this node runs no tasks; Running and Extend can be called all the same

	writeback *writeback.Cache // data, as the mount uses it
	dataLead  *data.Service    // serves the data groups that this node leads

	missingSources func(report func(source, advice string))

	frontends []*frontend.Frontend

	addresses              *address.Leader
	floating               *address.Sockets
	dnsAddress, webAddress boundAddress

	registry *svc.Service // made by the jobs tree, on whose leader it runs
	services *svc.Cache
	resolver *svc.Resolver

	web       atomic.Pointer[web.Server] // nil without --web
	processes proc.Lister
	host      *host.Host
	traces    trace.Reader
	logs      logs.Searcher
	audit     *logservice.Service
	warnTask  func(t *driver.Task, text string) // adds to the log of its job
	metrics   *metrics.Service

	logService      *logservice.Service
	breakpoints     *when.Leader // made by the jobs tree, on whose leader it runs
	taskBreakpoints *when.Node
}

// Trees returns the trees of one node in the order in which they are opened. A tree comes after those that it uses.
func Trees(settings Settings, core Core) []tree.Tree {
	b := &set{settings: settings, core: core}
	return []tree.Tree{
		b.addressSocketsTree(),
		b.nodesTree(),
		b.authTree(),
		b.lockTree(),
		b.dataTree(),
		b.stashTree(),
		b.backupTree(),
		b.restoreTree(),
		b.kvTree(),
		b.topicsTree(),
		b.kafkaTree(),
		b.etcdTree(),
		b.listenersTree(),
		b.jobsTree(),
		b.diskSyncTree(),
		b.backupJobsTree(),
		b.svcTree(),
		b.procTree(),
		b.logTree(),
		b.networkTree(),
		b.sshTree(),
		b.metricsTree(),
		b.traceTree(),
		b.debugTree(),
		b.doctorTree(),
		b.usageTree(),
		b.webTree(),       // after all that have HTTP handlers
		b.tasksTree(),     // after all that extend tasks, or that tasks use
		b.addressesTree(), // last, so that addresses leave before tasks stop
	}
}
