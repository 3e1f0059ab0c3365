package builtin

import (
	"maps"

	"google.golang.org/grpc"

	"missingos/fs/debugfs"
	"missingos/fs/synth"
	"missingos/srv/debug"
	"missingos/srv/debug/cores"
	"missingos/srv/debug/stacks"
	"missingos/srv/debug/waits"
	"missingos/srv/debug/when"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

// A debugService serves some files of /dc/debug on the nodes that run the tasks.
type debugService interface {
	Register(grpc.ServiceRegistrar)
	Guard() guard.Table
}

// debugTree is /dc/debug.
func (b *set) debugTree() tree.Tree {
	return tree.Tree{Name: debug.Tree, Open: func(env *tree.Env) (tree.Parts, error) {
		client := &debug.Client{Jobs: b.jobs, Fanout: env.Fanout, Directory: env.Directory}
		node := &debug.Node{Driver: b.tasks, Auth: env.Auth}
		files := debugfs.Config{Client: client}
		parts := tree.Parts{Guard: guard.Table{}}
		services := []debugService{&debug.Freezer{Node: node, Now: env.Now}}
		coreServer := cores.NewServer(node, env.Disk)
		services = append(services, stacks.NewServer(node), coreServer)
		parts.Run = append(parts.Run, coreServer.Run)

		files.Waits = &waits.Client{Debug: client, Locks: b.locks, Data: b.data}
		services = append(services, &waits.Server{
			Node: node, Name: env.Name, Host: b.host, Mounted: env.Mounted, Access: env.Access(),
		})

		b.taskBreakpoints = when.NewNode(env, node, b.warnTask)
		b.logService.OnTaskLine(b.taskBreakpoints.Logged)
		services = append(services, b.taskBreakpoints)
		files.When = &when.Client{Debug: client, Env: env}
		parts.RegisterDirect = b.breakpoints.Register
		maps.Copy(parts.Guard, b.breakpoints.Guard())

		for _, s := range services {
			maps.Copy(parts.Guard, s.Guard())
		}
		parts.Register = func(r grpc.ServiceRegistrar) {
			for _, s := range services {
				s.Register(r)
			}
		}
		parts.Dirs = map[string]synth.Dir{debug.Tree: debugfs.New(files)}
		return parts, nil
	}}
}
