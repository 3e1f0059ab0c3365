package builtin

import (
	"missingos/srv/auth/authclient"
	"missingos/srv/internal/usage"
	"missingos/srv/tree"
)

// usageTree answers `dcctl usage`. It has no directory, and uses the data, jobs and metrics trees.
func (b *set) usageTree() tree.Tree {
	return tree.Tree{Name: "usage", Open: func(env *tree.Env) (tree.Parts, error) {
		s := &usage.Service{
			Env: env, Data: b.data, Jobs: b.jobs, Tasks: b.tasks,
			JobCPU: b.metrics.JobCPU, UserNames: authclient.New(env.Client).Names,
		}
		return tree.Parts{Register: s.Register, RegisterAdmin: s.RegisterAdmin}, nil
	}}
}
