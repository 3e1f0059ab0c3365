package builtin

import (
	"missingos/srv/doctor/service"
	"missingos/srv/tree"
)

// doctorTree answers `dcctl doctor`. It has no directory, because it must also work when the mount does not.
func (b *set) doctorTree() tree.Tree {
	return tree.Tree{Name: "doctor", Open: func(env *tree.Env) (tree.Parts, error) {
		s := &service.Service{Env: env, Tasks: b.tasks, Metrics: b.metrics, Disks: b.store}
		s.OpenWeb = b.settings.Web.Enabled() && !b.settings.Web.LoginRequired
		return tree.Parts{Register: s.Register, RegisterAdmin: s.RegisterAdmin, Guard: s.Guard(), Close: s.Close}, nil
	}}
}
