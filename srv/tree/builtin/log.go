package builtin

import (
	"missingos/fs/logfs"
	"missingos/fs/synth"
	"missingos/srv/logs/service"
	"missingos/srv/tree"
)

// logTree is /dc/log. It comes after the trees of /dc/data and of jobs.
func (b *set) logTree() tree.Tree {
	daemon := service.NewDaemon()
	return tree.Tree{Name: "log", WrapLog: daemon.Wrap, Open: func(env *tree.Env) (tree.Parts, error) {
		s, err := service.New(env, service.Config{Data: b.stash, Daemon: daemon, Syslog: b.settings.Syslog})
		if err != nil {
			return tree.Parts{}, err
		}
		b.logs, b.audit, b.warnTask = s, s.AuditLog(), s.Warn
		b.logService = s
		parts := tree.Parts{
			Dirs:     map[string]synth.Dir{"log": logfs.New(s)},
			Register: s.Register, Run: s.Loops(), Close: s.Close, Release: s.Release, Guard: s.Guard(), Audit: s.Audit,
		}
		if b.tasks != nil {
			collector := s.NewCollector(b.tasks)
			b.tasks.Extend(collector.Extension())
			parts.Run = append(parts.Run, collector.Run)
		}
		return parts, nil
	}}
}

// KeepAllLogLines prepares the directory of a node that is restored from a backup without the log's settings.
func KeepAllLogLines(nodeDir string) error { return service.KeepAllLines(nodeDir) }

// auditFile is /dc/auth/audit. It can be listed before the log tree is open.
func (b *set) auditFile() synth.Node { return logfs.Audit(b.audit) }
