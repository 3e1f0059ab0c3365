package builtin

import (
	"missingos/fs/procfs"
	"missingos/fs/synth"
	"missingos/srv/proc/host"
	"missingos/srv/proc/service"
	"missingos/srv/tree"
)

// procTree is /dc/proc. It runs nothing in the background and stores nothing.
func (b *set) procTree() tree.Tree {
	return tree.Tree{Name: "proc", Open: func(env *tree.Env) (tree.Parts, error) {
		server := &service.Server{Host: host.New(b.taskShims), Node: env.Name, Access: env.Access()}
		client := &service.Client{Fanout: env.Fanout, Directory: env.Directory}
		b.processes, b.host = client, server.Host
		return tree.Parts{
			Dirs: map[string]synth.Dir{"proc": procfs.New(client)}, Register: server.Register, Guard: server.Guard(),
		}, nil
	}}
}

func (b *set) taskShims() (tasks []host.Task) {
	for _, p := range b.tasks.Running() {
		t := p.Task()
		tasks = append(tasks, host.Task{
			Job: t.Job, Number: t.Attempt.GetTask(), Owner: t.Owner.GetUid(), Shim: p.ShimPID(), Sandboxed: p.Sandbox,
			Group: t.Owner.GetGid(), RootID: t.RootID, Workspace: t.IsWorkspace(), Programs: p,
		})
	}
	return tasks
}
