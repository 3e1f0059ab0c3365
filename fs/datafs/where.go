package datafs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A whereDir is .dc/where: it lists nothing, and has a file for each regular file of its directory.
type whereDir struct {
	synth.Dir
	fs  *FS
	dir file.Ino
}

func (w whereDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	ctx = dc.WithPrincipal(ctx, w.fs.caller(ctx))
	if err := cmp.Or(w.fs.admit(ctx), w.fs.permit(ctx, file.Access{Ino: w.dir, Name: "."})); err != nil {
		return nil, err
	}
	a, err := w.fs.cfg.Service.Lookup(ctx, w.dir, name)
	if err != nil {
		return nil, err
	}
	if a.Mode&file.TypeMask != file.Regular {
		return nil, dc.Errorf(dc.NotFound, "where", name, "only regular files have content")
	}
	read := func(ctx context.Context) ([]byte, error) { return w.fs.where(ctx, a.Ino) }
	return synth.Value(fmt.Sprintf("data/%d/where", uint64(a.Ino)), synth.ValueSpec{Read: read}), nil
}

// where gives a line for each published run of a file's bytes, to one who may read them. Columns, by tabs: offset, bytes, block, nodes.
func (f *FS) where(ctx context.Context, ino file.Ino) (lines []byte, _ error) {
	ctx = dc.WithPrincipal(ctx, f.caller(ctx))
	if _, err := f.cfg.Service.Stat(ctx, ino, fuse.R_OK); err != nil {
		return nil, err
	}
	if err := f.permit(ctx, file.Access{Ino: ino, Want: file.MayRead}); err != nil {
		return nil, err
	}
	for from, told := int64(0), 0; ; {
		c, err := f.cfg.Service.Content(ctx, ino, from)
		if err != nil {
			return nil, err
		}
		if from == 0 && len(c.Inline) > 0 {
			lines = fmt.Appendf(lines, "%d\t%d\tinline\t-\n", c.InlineOff, len(c.Inline))
		}
		for _, e := range c.Extents {
			if len(e.Inline) > 0 {
				lines = fmt.Appendf(lines, "%d\t%d\tinline\t-\n", e.Off, e.Len)
				continue
			}
			lines = fmt.Appendf(lines, "%d\t%d\t%s\t%s\n", e.Off, e.Len, e.Block, nodeList(e.Nodes))
		}
		if from = c.To; from >= c.Attr.Size {
			return lines, nil
		}
		if told += len(c.Extents); told >= file.MaxWhereExtents {
			return fmt.Appendf(lines, "%d\t%d\tmore\t-\n", from, c.Attr.Size-from), nil
		}
	}
}

func nodeList(nodes []dc.NodeID) string {
	for _, e := range nodes {
		if code := file.HolderOf(e).Code; code != 0 {
			return pieceList(code, nodes)
		}
	}
	var names []string
	for _, n := range slices.Sorted(slices.Values(nodes)) {
		if n == file.InBackup {
			names = append(names, "backup")
		} else {
			names = append(names, n.String())
		}
	}
	return strings.Join(names, ",")
}

// pieceList gives the nodes in the order of their pieces, and a further column with the code.
func pieceList(code file.Code, entries []dc.NodeID) string {
	names := slices.Repeat([]string{"-"}, code.Pieces())
	for _, e := range entries {
		if h := file.HolderOf(e); h.Code == code {
			names[h.Index] = h.Node.String()
		}
	}
	return strings.Join(names, ",") + "\t" + code.String()
}
