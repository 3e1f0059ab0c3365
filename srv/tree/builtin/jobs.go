package builtin

import (
	"context"
	"io/fs"
	"maps"

	"google.golang.org/grpc"

	"missingos/fs/jobfs"
	"missingos/fs/synth"
	"missingos/scheduler/agent"
	"missingos/scheduler/driver"
	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/debug/when"
	"missingos/srv/job"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// jobsTree is /dc/jobs and the driver of this node's tasks. It uses the lock, data, kv and topics trees.
func (b *set) jobsTree() tree.Tree {
	return tree.Tree{Name: "jobs", Open: func(env *tree.Env) (_ tree.Parts, err error) {
		b.jobs = client.NewJobs(env.Client)
		b.registry = newRegistry(env)
		outputs := b.outputs(env)
		users := authClient(env)
		b.breakpoints = when.NewLeader(env, b.jobs, when.Paths{
			Tables: b.tables, Locks: b.locks, Topics: b.topics, Data: b.data, StatData: b.files.Stat,
		})
		service := job.New(job.Config{
			Replicas: env.Replicas, Holders: b.files.Holders, Discard: outputs.Discard, Agents: b.jobs, Trees: env.Dirs,
			Log: env.Log, Formats: env.Gates(), RemoveTree: b.files.RemoveTree,
			Files:    b.volumeFiles(env),
			Registry: jobRegistry{b.registry}, Breakpoints: b.breakpoints,
			Auth: env.Auth, Audit: env.Audit, CheckSecrets: users.CheckSecrets, Logins: users.Logins,
			NewOwner: users.JobOwner, CheckSessionSecrets: users.CheckSessionSecrets, Names: env.Auth.Names,
			Cluster: env.Cluster, Restoring: func() bool { return env.Map().UnfinishedRestore() != "" },
			Former: func(id dc.NodeID) bool {
				// Ids go on after a restore, and a map that has this node has all that have joined before it.
				_, listed := env.Directory.Member(id)
				return !listed && id < env.Node && len(env.Map().GetGroups()) > 0
			},
			Member: func(id dc.NodeID) (job.Member, bool) {
				m, ok := env.Directory.Member(id)
				return job.Member{
					Name: m.Name, Address: m.Address, Labels: m.Labels, Drain: m.Drain, Worker: m.Worker,
					Removed: m.Removed,
				}, ok
			},
		})
		b.breakpoints.Service, b.missingSources = service, service.MissingSources
		kind := service.Kind()
		files := jobfs.NewTree(b.jobs, outputs, jobfs.Users{UID: users.UID, Administers: func(p dc.Principal) bool {
			return p.Job == "" && env.Auth.Rules().Decide(p, dc.VerbAdmin, "jobs", false).Allow
		}}, env.Inherited)
		files.UseFormats(env.Gates())
		kind.UsesReserve = true
		if len(b.core.Shim) > 0 {
			b.tasks, err = b.newDriver(env)
		}
		return tree.Parts{
			Dirs: map[string]synth.Dir{"jobs": files.Root()}, Kinds: []replica.Kind{kind}, Guard: service.Guard(),
			Close: func(context.Context) error { return files.Suspend(env.Handover()) },
			CheckFence: func(ctx context.Context, f dc.Fence) error {
				if id, task, ok := work.ParseLockName(f.Lock); ok {
					return b.jobs.RunsUnder(dc.WithPrincipal(ctx, dc.System(env.Node)), id, task, f.Token)
				}
				return b.locks.HeldUnder(ctx, f)
			},
		}, err
	}}
}

func (b *set) volumeFiles(env *tree.Env) job.Files {
	return job.Files{
		Resolve: func(ctx context.Context, s work.Source) (*work.Volume, error) {
			return b.resolveVolume(ctx, env.Node, s)
		},
		Find: func(ctx context.Context, path string) (job.FoundSource, error) {
			return b.findSource(dc.WithPrincipal(ctx, dc.System(env.Node)), path)
		},
		FirstBelow: b.files.FirstBelow,
		Locate:     b.files.LocateVolumes,
		StatImage: func(ctx context.Context, image file.Ino) (file.Attr, error) {
			// Asking for access keeps the answer from coming out of the cache.
			return b.data.Stat(dc.WithPrincipal(ctx, dc.System(env.Node)), image, uint32(file.MayRead))
		},
		AttachDisk: func(ctx context.Context, image file.Ino, was uint64, n dc.NodeID, worker bool) (file.Attr, error) {
			return b.files.AttachDisk(dc.WithPrincipal(ctx, dc.System(env.Node)), image, was, n, worker)
		},
		RaiseFences: func(ctx context.Context, f []dc.Fence) error { return data.RaiseFences(ctx, b.data, f) },
		RollingBack: b.files.RollingBack,
		SnapshotStays: func(ctx context.Context, v *work.Volume) error {
			_, name, _, _ := file.CutSnapshotPath(string(v.Path))
			s := file.Snapshot{ID: file.SnapshotID(v.Snapshot), Root: file.Ino(v.Ino), Name: name}
			return b.data.SnapshotStays(dc.WithPrincipal(ctx, dc.System(env.Node)), s)
		},
		OwnDir: b.files.OwnDir, FS: b.files.FS, Stat: b.files.Stat,
	}
}

func (b *set) newDriver(env *tree.Env) (*driver.Driver, error) {
	cfg := driver.Config{Dir: env.Dir, Shim: b.core.Shim, Log: env.Log, Spans: env.Spans, Cgroup: b.settings.TaskCgroup}
	cfg.Users = env.Auth
	cfg.ReserveBytes, cfg.ReleaseSpace = int64(env.Disk().Reserve), env.Caches.Release
	cfg.CDIDirs, cfg.DefaultDevices = splitList(b.settings.CDIDirs), splitList(b.settings.DefaultDevices)
	cfg.NestedContainers, cfg.FollowMounts = b.settings.NestedContainers, splitList(b.settings.FollowMounts)
	cfg.Data = func(ctx context.Context, _ *work.Owner) fs.FS {
		reader, _ := dc.PrincipalOf(ctx) // the agent has put the job there
		reader.Node = env.Node
		return b.files.FS(dc.WithPrincipal(ctx, reader))
	}
	cfg.Volumes = func(ctx context.Context, t *driver.Task) ([]*work.Volume, error) {
		return b.jobs.OpenVolumes(dc.WithPrincipal(ctx, dc.System(env.Node)), t.Attempt, t.Fence, t.Owner)
	}
	cfg.LocalVolumes = func(ctx context.Context, t *driver.Task, made bool) ([]*work.LocalVolume, error) {
		return b.jobs.OpenLocalVolumes(dc.WithPrincipal(ctx, dc.System(env.Node)), t.Attempt, t.Fence, made)
	}
	if !env.NoMount {
		cfg.MountPoint, cfg.Lost, cfg.Disks = env.Mountpoint, b.dataFS.Lost, b.volumeDisks(env)
		cfg.HasHome = func(ctx context.Context, t *driver.Task, user string) bool { return b.hasHome(ctx, env, t, user) }
		cfg.Host = func(t *driver.Task) driver.Tracker { return b.dataFS.FollowHostTask(guestOf(t), b.tasks) }
		cfg.Tree = func(t *driver.Task, device int, left []byte, tie func(bool) error) (driver.Tree, error) {
			served, err := env.Mounted().Serve(device, guestOf(t), left, tie)
			if err != nil {
				return nil, err
			}
			return served, nil
		}
	}
	d, err := driver.New(cfg)
	if err == nil {
		env.Caches.Add(d.ImageCache())
		env.SpaceUsage.Know("images", d.ImageCache().HeldBytes)
	}
	return d, err
}

// StoredVolumes is [driver.StoredVolumes], for a recovery, in which no tree may be open.
func StoredVolumes(nodeDir string) (labelled, unlabelled []*work.LocalVolume, _ error) {
	return driver.StoredVolumes(nodeDir)
}

func guestOf(t *driver.Task) *synth.Guest {
	g := &synth.Guest{
		Job: t.Job, UID: t.Owner.Uid, GID: t.Owner.Gid, Groups: t.Owner.Groups, Grants: t.Spec.Mounts, Via: t.Via,
		RootID: t.RootID, Attempt: t.Attempt, Adopted: t.Adopted, Service: t.Spec.Kind.Endless(),
		OutlivesLease: t.Spec.KeepDisconnected, Lease: t.Lease, Root: t.TreePath,
		StartUID: t.StartUID, StartGID: t.StartGID, RecordsStartUser: len(t.Spec.Volumes) > 0, NoPoll: t.Spec.NoPoll,
	}
	for _, v := range t.Volumes {
		g.Volumes = append(g.Volumes, synth.Volume(v))
	}
	if t.Exclusive() {
		g.Fence = work.TaskFence(t.Attempt.Job, t.Attempt.Task, t.Fence)
	}
	return g
}

// tasksTree runs tasks with the driver of the jobs tree. It starts after all other trees and stops before them: tasks
// use those, and a node that fails to start must not touch the tasks that its last daemon has left running.
func (b *set) tasksTree() tree.Tree {
	return tree.Tree{Name: "tasks", Open: func(env *tree.Env) (tree.Parts, error) {
		if b.tasks == nil {
			return tree.Parts{}, nil
		}
		var leases job.Leases
		var running *agent.Agent
		attempts := &job.Attempts{Kept: b.tasks, Auth: env.Auth}
		return tree.Parts{
			Guard: attempts.Guard(),
			Mount: b.hostTasks(env),
			RegisterDirect: func(r grpc.ServiceRegistrar) {
				attempts.Register(r)
				leases.Register(r)
			},
			Start: func() error {
				b.tasks.BeginTrials()
				running = b.startAgent(env)
				b.dataFS.TasksAdopted()
				leases.Serve(running)
				return nil
			},
			PrepareStop: func(ctx context.Context) error {
				final := env.Ending() != tree.Restarting
				if final {
					running.Leave()
				}
				return b.tasks.StopDisks(ctx, final)
			},
			Stop: func(ctx context.Context) error {
				running.Close(ctx, env.Ending() == tree.Restarting)
				b.tasks.Close()
				return nil
			},
		}, nil
	}}
}

func (b *set) startAgent(env *tree.Env) *agent.Agent {
	machine := agent.NewMachine(env.Name, env.Address, env.Dir, b.core.Labels)
	machine.Limits, machine.GPUs = b.tasks.Limits, b.tasks.GPUs
	return agent.Start(agent.Config{
		Flush: b.writeback.Flush, Uncommitted: b.dataFS.Uncommitted, Formats: env.Gates(),
		Offer: func() *work.Node {
			self, _ := env.Directory.Member(env.Node)
			o := machine.Offer(self.Labels, self.Drain)
			if env.Disk().Shortage != "" {
				o.Capacity[work.Slots] = 0 // unlike a drain, this leaves running tasks alone
			}
			o.Boot = b.tasks.Boot()
			maps.Copy(o.Labels, b.tasks.Labels())
			if o.Labels["role"] == "" && !env.Worker { // a leader of 0.11 does not add it, and its record stays
				o.Labels["role"] = "member"
			}
			return o
		},
		Leader: client.NewJobs(env.Client), Runner: agent.Driving(b.tasks),
		Archive: b.outputs(env), Log: env.Log,
		Worker: env.Worker, Enforce: func() bool { return env.Auth.Rules().Enforce() },
		Secrets: authClient(env).Secrets, Breakpoints: b.taskBreakpoints.Watch,
	})
}

func authClient(env *tree.Env) *authclient.Client {
	c := authclient.New(env.Client)
	c.Formats = env.Gates()
	return c
}
