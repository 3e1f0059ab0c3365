package builtin

import (
	"context"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/internal/homes"
	"missingos/srv/tree"
)

// hasHome is driver.Config.HasHome. While /dc/data does not answer, a task is given its home. It may then fail, which
// is better than to succeed and lose what it has written there.
func (b *set) hasHome(ctx context.Context, env *tree.Env, t *driver.Task, user string) bool {
	task := t.Principal()
	task.Node = env.Node
	usable, err := homes.Usable(dc.WithPrincipal(ctx, task), b.files.Stat, env.Auth.Rules(), task, user)
	return usable || err != nil
}
