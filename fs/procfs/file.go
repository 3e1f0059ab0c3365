package procfs

import (
	"context"
	"sync/atomic"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

// A file has the size 0, as in /proc, so stat(2) asks no node.
type file struct {
	key  string
	attr synth.Attr
	open openFunc
}

type openFunc func(ctx context.Context, opener dc.Principal, flags uint32) (synth.Handle, error)

func (p *processDir) file(name string, mode uint32, open openFunc) synth.Named {
	f := &file{key: p.key + "/" + name, attr: p.attr, open: open}
	f.attr.Mode = mode
	return synth.Named{Name: name, Node: f}
}

func (f *file) Key() string                              { return f.key }
func (f *file) Attr(context.Context) (synth.Attr, error) { return f.attr, nil }

func (f *file) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	opener, _ := dc.PrincipalOf(synth.WithGroups(ctx))
	return f.open(ctx, opener, flags)
}

// snapshot is a read-only file whose content is fetched by open(2), which thus reports a refusal, and again whenever
// the reader returns to its start.
func (p *processDir) snapshot(name string, mode uint32, fetch func(context.Context) ([]byte, error)) synth.Named {
	path := p.path + "/" + name
	return p.file(name, mode, func(ctx context.Context, opener dc.Principal, flags uint32) (synth.Handle, error) {
		var opened atomic.Pointer[[]byte]
		read := func(ctx context.Context) ([]byte, error) {
			if content := opened.Swap(nil); content != nil {
				return *content, nil
			}
			content, err := fetch(dc.WithPrincipal(ctx, opener))
			return content, dc.Wrap(err, "read", path)
		}
		h, err := synth.Value(path, synth.ValueSpec{Read: read}).Open(ctx, flags)
		if err != nil || synth.Reopened(ctx) {
			return h, err
		}
		content, err := read(ctx)
		if err != nil {
			return nil, err
		}
		opened.Store(&content)
		return h, nil
	})
}
