package builtin

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/cut/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/backupjob"
	"missingos/srv/tree"
)

// backupTree serves `dcctl backup`. It has no directory below /dc.
func (b *set) backupTree() tree.Tree {
	return tree.Tree{Name: "backup", Open: func(env *tree.Env) (tree.Parts, error) {
		coordinator := service.NewCoordinator(env, b.data)
		member := service.NewMember(service.MemberConfig{
			Dir: backupDir(env), Replicas: env.Replicas, Store: b.store, Disk: env.Disk, Log: env.Log,
			RunWriter: runPackWriter, ReadBlock: coordinator.ReadBlock,
			Flush: func(ctx context.Context) error { b.dataLead.RecallWorkers(ctx); return b.writeback.Flush(ctx) },
			Delete: func(ctx context.Context, ids []file.BlockID) error {
				req := &dcpb.BlockDeleteRequest{}
				for _, id := range ids {
					req.Blocks = append(req.Blocks, id.Bytes())
				}
				_, err := b.blocks.Delete(ctx, req)
				return err
			},
		})
		b.blocks.SetRetain(member.Retain)
		env.Registry.MustRegister(member.Metrics()...)
		return tree.Parts{
			Register: member.Register, RegisterAdmin: coordinator.Register,
			Run: []tree.Loop{member.Run, coordinator.LearnLast(member)},
		}, nil
	}}
}

func backupDir(env *tree.Env) string { return filepath.Join(env.Dir, "backup") }

// backedUpFor is how long after a backup another is expected. It covers monthly ones.
const backedUpFor = 35 * 24 * time.Hour

// isBackedUp tells whether this node has lately taken part in a backup. Each creates and removes a file in backupDir,
// whereas the record of the last backup leaves out those of single trees and those that are still running.
func isBackedUp(env *tree.Env) bool {
	info, err := os.Stat(backupDir(env))
	return err == nil && time.Since(info.ModTime()) < backedUpFor
}

// runPackWriter uses the dcctl that is installed beside the daemon.
func runPackWriter(ctx context.Context, feed func(context.Context, io.Writer) error) ([]byte, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return driver.RunPiped(ctx, []string{filepath.Join(filepath.Dir(self), "dcctl"), "backup", "write-packs"}, feed)
}

// backupJobsTree lets jobs make backups, and serves their schedule. It uses the jobs tree, and has no directory.
func (b *set) backupJobsTree() tree.Tree {
	return tree.Tree{Name: "backup-jobs", Open: func(env *tree.Env) (tree.Parts, error) {
		dir, err := filepath.Abs(env.Dir)
		if err != nil {
			return tree.Parts{}, err
		}
		b.tasks.Extend(driver.Extension{Env: func(t *driver.Task) map[string]string {
			if t.Job != backupjob.Name || !t.Spec.Host {
				return nil
			}
			return map[string]string{"DC_DIR": dir} // so that its dcctl calls this daemon
		}})
		schedules := backupjob.NewService(env, b.jobs, authClient(env))
		admit := func(uid, pid uint32, method string) (dc.Principal, bool) {
			t := b.tasks.HostTask(pid, func(t *driver.Task) bool { return t.Owner.Uid == uid && t.Spec != nil })
			if t == nil {
				return dc.Principal{}, false
			}
			task := dc.Principal{UID: uid, Node: env.Node, PID: pid, Job: t.Job, Via: t.Via}
			return task, backupjob.MayCall(env.Auth.Rules(), task, t.Spec, method)
		}
		return tree.Parts{RegisterAdmin: schedules.Register, AdmitTask: admit}, nil
	}}
}
