package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/fs"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// trees are the trees of this node, and what they have added to it.
type trees struct {
	list   []tree.Tree
	opened []openTree
	http   map[string]http.Handler
	mount  fs.Config
	admin  dcpb.AdminServer
	store  tree.Store
	// auditor is atomic because a tree may audit while later ones are being opened.
	auditor atomic.Pointer[func(dc.AuditEvent)]

	loops   sync.WaitGroup
	serving atomic.Bool // from the end of Start to the beginning of Close
}

type openTree struct {
	name string
	tree.Parts
}

// wrapLog gives the trees their place in the daemon's log.
func (t *trees) wrapLog(log *slog.Logger) *slog.Logger {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	for _, one := range t.list {
		if one.WrapLog != nil {
			log = slog.New(one.WrapLog(log.Handler()))
		}
	}
	return log
}

// audit implements tree.Env.Audit.
func (t *trees) audit(e dc.AuditEvent) {
	if store := t.auditor.Load(); store != nil {
		(*store)(e)
	}
}

// openTrees opens all trees and registers their services.
func (n *Node) openTrees(services grpc.ServiceRegistrar) error {
	n.trees.http, n.trees.mount = map[string]http.Handler{}, n.mountConfig()
	env := n.newEnv()
	relay := tree.NewRelay(env.Fanout)
	dcpb.RegisterRelayServer(services, relay)
	n.daemon.fanout = env.Fanout
	dcpb.RegisterDaemonServer(daemonServices{registrars{services, relay}, n.id.Node}, &n.daemon)
	for _, t := range n.trees.list {
		parts, err := t.Open(env)
		if err != nil {
			return err
		}
		n.trees.opened = append(n.trees.opened, openTree{t.Name, parts})
		if parts.Close != nil && n.trees.store != nil {
			n.closes(closeTrees, t.Name, withShare(parts.Close))
		} else if parts.Close != nil {
			n.closes(closeTrees, t.Name, parts.Close)
		}
		if parts.Release != nil {
			n.closes(closeFiles, t.Name, func(context.Context) error { return parts.Release() })
		}
		if err := n.addParts(parts, services, relay); err != nil {
			return dc.Errorf(dc.Internal, "open tree", t.Name, "%w", err)
		}
	}
	return nil
}

// withShare gives a tree that closes before the store a quarter of the time that is left. The store needs the rest for
// the writes that it has buffered.
func withShare(closeTree func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if deadline, ok := ctx.Deadline(); ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/4)
			defer cancel()
		}
		return closeTree(ctx)
	}
}

func (n *Node) addParts(parts tree.Parts, services, relay grpc.ServiceRegistrar) error {
	for _, kind := range parts.Kinds {
		if _, taken := n.replicas.kinds[kind.Name]; taken {
			return fmt.Errorf("another tree has the kind of group %q", kind.Name)
		}
		n.replicas.kinds[kind.Name] = kind
		if kind.Register != nil {
			kind.Register(daemonServices{services, n.id.Node})
		}
	}
	if parts.Register != nil {
		parts.Register(registrars{services, relay})
	}
	if parts.RegisterDirect != nil {
		parts.RegisterDirect(daemonServices{services, n.id.Node})
	}
	if parts.Mount != nil {
		parts.Mount(&n.trees.mount)
	}
	if parts.Audit != nil {
		n.trees.auditor.Store(&parts.Audit)
	}
	if parts.CheckFence != nil {
		n.replicas.holds = parts.CheckFence
	}
	n.trees.admin, n.trees.store = cmp.Or(parts.Admin, n.trees.admin), cmp.Or(parts.Store, n.trees.store)
	if err := n.guard.Add(parts.Guard); err != nil {
		return err
	}
	if err := addNew(n.trees.mount.Rooms, parts.Dirs); err != nil {
		return err
	}
	return addNew(n.trees.http, parts.HTTP)
}

// admitTask finds the task that a caller of the admin socket belongs to, if a tree lets that task call the method.
func (t *trees) admitTask(caller ucred, method string) (dc.Principal, bool) {
	for _, one := range t.opened {
		if one.AdmitTask == nil {
			continue
		}
		if task, ok := one.AdmitTask(caller.uid, caller.pid, method); ok {
			return task, true
		}
	}
	return dc.Principal{}, false
}

func addNew[V any](all, more map[string]V) error {
	for name := range more {
		if _, taken := all[name]; taken {
			return fmt.Errorf("another tree serves %q", name)
		}
	}
	maps.Copy(all, more)
	return nil
}

// runTrees starts the trees' loops, mounts /dc, and starts what needs the mount.
func (n *Node) runTrees() error {
	ctx, cancel := context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(n.id.Node)))
	n.closes(closeTrees, "trees", func(context.Context) error { cancel(); return nil })
	n.closes(closeFiles, "trees", func(ctx context.Context) error { return join(ctx, &n.trees.loops) })
	run := func(loops []tree.Loop) {
		for _, loop := range loops {
			n.trees.loops.Go(func() { loop(ctx) })
		}
	}
	for _, t := range n.trees.opened {
		run(t.Run)
	}
	if err := n.serveUsers(); err != nil {
		return err
	}
	for _, t := range n.trees.opened {
		if t.Start != nil {
			if err := t.Start(); err != nil {
				return err
			}
		}
		if t.Stop != nil {
			n.closes(closeUsers, t.name, t.Stop)
		}
		run(t.RunMounted)
	}
	n.trees.serving.Store(true)
	run([]tree.Loop{n.resetAdmin})
	if n.cfg.Report != nil {
		run([]tree.Loop{n.report})
	}
	return nil
}

// founded tells the trees that this node has made a new cluster.
func (t *trees) founded(ctx context.Context) {
	for _, one := range t.opened {
		if one.Founded != nil {
			one.Founded(ctx)
		}
	}
}

// ending implements tree.Env.Ending.
func (n *Node) ending() tree.Ending {
	switch {
	case n.aborted:
		return tree.Aborting
	case n.keepTasks:
		return tree.Restarting
	}
	return tree.Stopping
}

// dirs implements tree.Env.Dirs.
func (n *Node) dirs() []string {
	names := slices.Collect(maps.Keys(n.trees.mount.Rooms))
	if n.trees.mount.Data != nil {
		names = append(names, "data")
	}
	slices.Sort(names)
	return names
}

// ready implements tree.Env.Ready.
func (n *Node) ready() error {
	switch {
	case !n.trees.serving.Load():
		return dc.Errorf(dc.Unavailable, "", "", "the daemon is starting or stopping")
	case !n.directory.fresh(mapFreshness):
		return dc.Errorf(dc.Unavailable, "", "", "this node has no contact with a leader of the meta group")
	}
	for _, t := range n.trees.opened {
		if t.Ready == nil {
			continue
		}
		if err := t.Ready(); err != nil {
			return fmt.Errorf("%s: %w", t.name, err)
		}
	}
	return nil
}
