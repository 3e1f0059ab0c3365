package control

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

// A whereDir is .dc/where or .dc/pieces: it lists nothing, and has a file for each regular file of its directory.
type whereDir struct {
	synth.Dir
	files   *Files
	dir     file.Ino
	name    string
	holders func(entries []dc.NodeID) string // gives the end of a line
}

func (w whereDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	ctx = dc.WithPrincipal(ctx, w.files.caller(ctx))
	want := file.Access{Ino: w.dir, Name: "."}
	if err := cmp.Or(w.files.cfg.Rights.Admit(ctx), w.files.cfg.Rights.Permit(ctx, want)); err != nil {
		return nil, err
	}
	a, err := w.files.cfg.Node.Lookup(ctx, w.dir, name)
	if err != nil {
		return nil, err
	}
	if a.Mode&file.TypeMask != file.Regular {
		return nil, dc.Errorf(dc.NotFound, w.name, name, "only regular files have content")
	}
	read := func(ctx context.Context) ([]byte, error) { return w.lines(ctx, a.Ino) }
	return synth.Value(fmt.Sprintf("data/%d/%s", uint64(a.Ino), w.name), synth.ValueSpec{Read: read}), nil
}

// lines gives a line for each published run of a file's bytes, to one who may read them.
// Columns, by tabs: offset, bytes, block, nodes.
func (w whereDir) lines(ctx context.Context, ino file.Ino) (lines []byte, _ error) {
	f := w.files
	ctx = dc.WithPrincipal(ctx, f.caller(ctx))
	if _, err := f.cfg.Node.Stat(ctx, ino, fuse.R_OK); err != nil {
		return nil, err
	}
	if err := f.cfg.Rights.Permit(ctx, file.Access{Ino: ino, Want: file.MayRead}); err != nil {
		return nil, err
	}
	for from, told := int64(0), 0; ; {
		c, err := f.cfg.Node.Content(ctx, ino, from)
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
			lines = fmt.Appendf(lines, "%d\t%d\t%s\t%s\n", e.Off, e.Len, e.Block, w.holders(e.Nodes))
		}
		from = c.To
		if from >= c.Attr.Size {
			return lines, nil
		}
		told += len(c.Extents)
		if told >= file.MaxWhereExtents {
			return fmt.Appendf(lines, "%d\t%d\tmore\t-\n", from, c.Attr.Size-from), nil
		}
	}
}

func nodeList(entries []dc.NodeID) string {
	var nodes []dc.NodeID
	for _, e := range entries {
		nodes = append(nodes, file.HolderOf(e).Node)
	}
	var names []string
	for _, n := range slices.Compact(slices.Sorted(slices.Values(nodes))) {
		if n == file.InBackup {
			names = append(names, "backup")
		} else {
			names = append(names, n.String())
		}
	}
	return strings.Join(names, ",")
}

// pieceList gives the nodes of a coded block in the order of their pieces, and a further column with the code.
func pieceList(entries []dc.NodeID) string {
	var code file.Code
	for _, e := range entries {
		code = cmp.Or(code, file.HolderOf(e).Code)
	}
	if code == 0 {
		return nodeList(entries)
	}
	names := slices.Repeat([]string{"-"}, code.Pieces())
	for _, e := range entries {
		if h := file.HolderOf(e); h.Code == code {
			names[h.Index] = h.Node.String()
		}
	}
	return strings.Join(names, ",") + "\t" + code.String()
}
