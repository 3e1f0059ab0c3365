package control

import (
	"context"
	"fmt"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A setting is a command of a directory's ctl file that changes its file.Settings.
type setting struct {
	name, usage string
	parse       func(args []string) (change file.Settings, _ error)
	show        func(file.Settings) []string // the arguments of each line that would set it; none if it is not set
}

var settings = []setting{
	{"writeback", "on|off", parseWriteback, func(s file.Settings) []string { return showSwitch(s.Writeback) }},
	{"replicas", "N|inherit", parseReplicas, showReplicas},
	{"code", "K+M [after AGE], off or inherit", parseCode, showCode},
	{"compress", "on|off", parseCompress, func(s file.Settings) []string { return showSwitch(s.Compress) }},
	{"trash", "AGE|off", parseTrash, showTrash},
	{"quota", "bytes SIZE|off, or files N|off", parseQuota, showQuota},
	{"snapshot-every", "INTERVAL keep N, or off", parseSchedule, showSchedule},
}

func (s setting) set(f *Files, ctx context.Context, dir file.Ino, args []string) error {
	change, err := s.parse(args)
	if err != nil {
		return err
	}
	return f.configure(ctx, dir, change)
}

func (f *Files) configure(ctx context.Context, dir file.Ino, change file.Settings) error {
	if f.cfg.Node.Configurer == nil {
		return dc.Errorf(dc.Unsupported, "configure", "", "the service has no settings")
	}
	if err := f.core.KeepOrder(ctx); err != nil {
		return err
	}
	if change.QuotaBytes != 0 || change.QuotaFiles != 0 {
		return f.cfg.Quotas.Set(ctx, dir, change)
	}
	return f.cfg.Node.Configurer.Configure(ctx, dir, change)
}

// showSettings gives the content of a directory's ctl file, which changes no setting when it is written back.
func (f *Files) showSettings(ctx context.Context, dir file.Ino, commands []synth.Command) (text []byte, _ error) {
	for _, c := range commands {
		text = fmt.Appendf(text, "# %s\n", strings.TrimSpace(c.Name+" "+c.Usage))
	}
	var own file.Settings
	effective, err := file.Effective(dir, func(ino file.Ino) (file.Attr, error) {
		a, err := f.cfg.Node.Stat(ctx, ino, 0)
		if ino == dir {
			own = a.Settings
		}
		return a, err
	})
	if err != nil && dc.KindOf(err) != dc.Stale {
		return nil, err
	}
	for _, s := range settings {
		prefix, lines := "", s.show(own)
		if len(lines) == 0 {
			prefix, lines = "# inherited: ", s.show(effective)
		}
		for _, args := range lines {
			text = fmt.Appendf(text, "%s%s %s\n", prefix, s.name, args)
		}
	}
	if f.cfg.Writeback != nil {
		if err := f.cfg.Writeback.CheckTree(ctx, dir); err != nil {
			text = fmt.Appendf(text, "# %s\n", oneColumn.Replace(err.Error()))
		}
	}
	return append(text, f.rollbackLine(dir)...), nil
}
