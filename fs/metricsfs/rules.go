package metricsfs

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/authfs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/metrics"
)

// Alerting is what a [Metrics] has if the tree is to show rules and notify; *metrics.Service has it.
type Alerting interface {
	RuleFiles(ctx context.Context, name string) ([]metrics.RuleFile, error)
	RuleFile(name string) metrics.AlertingFile
	NotifyFile() metrics.AlertingFile
}

// A document takes effect at its last close. Its mode lets the kernel pass everybody, and the service decides.
type document struct {
	synth.File
	synth.Truncater
}

func newDocument(key string, f metrics.AlertingFile, limit int, size func(context.Context) int64) document {
	d := authfs.Document(key, authfs.DocumentSpec{
		Max: limit, Read: f.Read, Size: size, MayWrite: f.MayWrite, Commit: f.Write,
		Validate: func(_ context.Context, lines []byte, appends bool) error {
			return dc.Wrap(f.CheckStart(lines, appends), "write", key)
		},
	})
	return document{d, d.(synth.Truncater)}
}

// notifyFile has the size 0, which tells nothing of its URLs.
type notifyFile struct {
	document
	file metrics.AlertingFile
}

func newNotifyFile(a Alerting) notifyFile {
	f, size := a.NotifyFile(), func(context.Context) int64 { return 0 }
	return notifyFile{newDocument("metrics/notify", f, metrics.MaxNotifyBytes, size), f}
}

func (f notifyFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if flags&unix.O_ACCMODE == unix.O_RDONLY {
		if _, err := f.file.Read(ctx); errors.Is(err, dc.Denied) {
			return nil, err
		}
	}
	return f.document.Open(ctx, flags)
}

type rulesDir struct{ a Alerting }

func (rulesDir) Key() string { return "metrics/rules" }

func (rulesDir) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o777}, nil
}

func (d rulesDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if _, err := d.a.RuleFiles(ctx, name); err != nil {
		return nil, err
	}
	return d.file(name), nil
}

func (d rulesDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, _ error) {
	files, err := d.a.RuleFiles(ctx, "")
	for _, f := range files {
		if f.Name > after && len(list) < limit {
			list = append(list, synth.DirEntry{Name: f.Name, Key: d.Key() + "/" + f.Name})
		}
	}
	return list, err
}

// Create makes nothing before the file is closed, so a file that is refused never appears.
func (d rulesDir) Create(ctx context.Context, name string, flags, _ uint32) (synth.Node, synth.Handle, error) {
	f := d.file(name)
	if flags&unix.O_APPEND == 0 {
		flags |= unix.O_TRUNC
	}
	h, err := f.Open(ctx, flags)
	return f, h, err
}

func (d rulesDir) Unlink(ctx context.Context, name string) error {
	return d.a.RuleFile(name).Remove(ctx)
}

func (d rulesDir) Rename(ctx context.Context, name string, to synth.Node, newName string, flags uint32) error {
	if to.Key() != d.Key() || flags&^unix.RENAME_NOREPLACE != 0 {
		return dc.Errorf(dc.Invalid, "rename", d.Key()+"/"+name, "a rule file can only be renamed in its directory")
	}
	return d.a.RuleFile(name).Rename(ctx, newName, flags == 0)
}

func (d rulesDir) file(name string) ruleFile {
	return ruleFile{newDocument(d.Key()+"/"+name, d.a.RuleFile(name), metrics.MaxRuleFileBytes, nil), d.a, name}
}

type ruleFile struct {
	document
	a    Alerting
	name string
}

// Attr shows a file that is still being created as an empty one of the caller.
func (f ruleFile) Attr(ctx context.Context) (synth.Attr, error) {
	found, err := f.a.RuleFiles(ctx, f.name)
	if errors.Is(err, dc.NotFound) {
		return synth.Attr{Mode: 0o666, UID: synth.LocalUID(ctx)}, nil
	} else if err != nil {
		return synth.Attr{}, err
	}
	return synth.Attr{Mode: 0o666, UID: found[0].Owner, Size: found[0].Size, ModTime: found[0].Changed}, nil
}

// SetAttr changes nothing, and succeeds so that mv, install and cp -p do. A file belongs to its last writer.
func (ruleFile) SetAttr(context.Context, *uint32, *uint32, *uint32, *time.Time) error { return nil }
