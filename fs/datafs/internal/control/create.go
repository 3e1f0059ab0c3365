package control

import (
	"context"
	"encoding/base64"
	"strconv"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// creator is a directory's .dc/create. The command is not one of ctl, because each lookup of that file asks for the
// directory's settings, and the kernel makes concurrent lookups of a name wait for each other.
func (f *Files) creator(key string, dir file.Ino, who dc.Principal) synth.File {
	return synth.Ctl(key, synth.CtlSpec{Path: ".dc/create", WholeLines: true, Commands: []synth.Command{{
		Name: "create", Usage: "NAME [data=BASE64] [mtime=NANOSECONDS] [umask=OCTAL] [user.KEY=BASE64]",
		Unaudited: true,
		Do: func(ctx context.Context, args []string) error {
			return f.createFilled(synth.WithGuestFence(dc.WithPrincipal(ctx, who)), dir, args)
		},
	}}})
}

// createFilled runs the command create, which makes a small file with its content in one commit.
func (f *Files) createFilled(ctx context.Context, dir file.Ino, args []string) error {
	m, err := parseCreate(dir, args)
	if err != nil {
		return err
	}
	if err := f.cfg.Node.Formats.Check(dc.Format013); err != nil { // an older leader would make an empty file
		return err
	}
	if err := f.core.KeepOrder(ctx); err != nil {
		return err
	}
	room, err := f.cfg.Quotas.ReserveIn(ctx, dir, file.Amount{Files: 1, Bytes: int64(len(m.Fill.Data))})
	if err != nil {
		return err
	}
	defer room.Release()
	a, _, err := f.cfg.Node.Make(ctx, m)
	if err != nil {
		return err
	}
	f.cfg.Quotas.Note(a)
	return f.core.SyncDeferred(ctx, dir)
}

func parseCreate(dir file.Ino, args []string) (m file.Make, err error) {
	if len(args) == 0 {
		return m, expected("a name")
	}
	mode, umask, seen := uint32(file.Regular|0o666), uint64(0o022), map[string]bool{}
	m = file.Make{Dir: dir, Exclusive: true, FullMode: &mode, Fill: &file.Fill{}}
	if m.Name, err = unescapeName(args[0]); err != nil {
		return m, err
	}
	for _, arg := range args[1:] {
		key, value, ok := strings.Cut(arg, "=")
		switch {
		case !ok || seen[key]:
			return m, expected("each KEY=VALUE once; write a space in the name as %20")
		case key == "data":
			m.Fill.Data, err = base64.StdEncoding.DecodeString(value)
		case key == "mtime":
			m.Fill.Mtime, err = strconv.ParseInt(value, 10, 64)
		case key == "umask":
			umask, err = strconv.ParseUint(value, 8, 9)
		case strings.HasPrefix(key, "user.") && m.Fill.XattrName == nil && !strings.Contains(key, "\x00"):
			m.Fill.XattrName = []byte(key)
			m.Fill.XattrValue, err = base64.StdEncoding.DecodeString(value)
		default:
			return m, expected("only data, mtime, umask and one attribute")
		}
		seen[key] = true
		if err != nil {
			return m, dc.Errorf(dc.Invalid, "", "", "the value of %s: %w", key, err)
		}
	}
	m.Mode = mode &^ uint32(umask)
	return m, nil
}
