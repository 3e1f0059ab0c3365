package datafs

import (
	"context"
	"fmt"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A Configurer keeps the settings of directory trees. client.Data is one.
type Configurer interface {
	Configure(ctx context.Context, dir file.Ino, s file.Settings) error
}

func (f *FS) setWriteback(ctx context.Context, dir file.Ino, args []string) error {
	if len(args) != 1 || args[0] != "on" && args[0] != "off" {
		return dc.Errorf(dc.Invalid, "", "", "expected on or off")
	}
	service, ok := f.cfg.Service.(Configurer)
	if !ok {
		return dc.Errorf(dc.Unsupported, "writeback", "", "the service has no settings")
	}
	if err := f.keepOrder(ctx, nil); err != nil {
		return err
	}
	return service.Configure(ctx, dir, file.Settings{Writeback: file.SwitchOf(new(args[0] == "on"))})
}

// showSettings gives the content of a directory's ctl file, which changes no setting when it is written back.
func (f *FS) showSettings(ctx context.Context, dir file.Ino, commands []synth.Command) (text []byte, _ error) {
	for _, c := range commands {
		text = fmt.Appendf(text, "# %s %s\n", c.Name, c.Usage)
	}
	from, err := file.WritebackOrigin(dir, func(ino file.Ino) (file.Attr, error) {
		return f.cfg.Service.Stat(ctx, ino, 0)
	})
	switch on := from.Settings.Writeback == file.On; {
	case err != nil && dc.KindOf(err) != dc.Stale:
		return nil, err
	case from.Ino == dir && on:
		text = append(text, "writeback on\n"...)
	case from.Ino == dir:
		text = append(text, "writeback off\n"...)
	case on:
		text = append(text, "# inherited: writeback on\n"...)
	}
	if f.writeback != nil {
		if err := f.writeback.CheckTree(ctx, dir); err != nil {
			text = fmt.Appendf(text, "# %s\n", oneColumn.Replace(err.Error()))
		}
	}
	return text, nil
}
