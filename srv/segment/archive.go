// Package segment copies a node's sealed files to /dc/data, so that its logs and samples outlive it.
//
// A sealed file never changes again. A [Copier] copies those of its node in the background, and removes old copies. An
// [Archive] lists and reads the copies of any node. That needs a quorum, so readers turn to it only for nodes that do
// not answer, and under a short deadline.
//
// The copies lie in KIND/NODE below file.JobsDir, which only root can enter and no mount lists. They are named
// NAME~END~SIZE, and one is complete when it has that size. Callers check who may see what they read, and checksum the
// content of their files.
//
// A tail is a growing copy of what is not sealed yet. Its SIZE is 0, and its NAME is the beginning of the name of the
// sealed file that will replace it.
package segment

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Files is /dc/data by paths below its root; datafs.Files is one.
type Files interface {
	List(ctx context.Context, dir string) ([]file.Entry, error)
	ReadAt(ctx context.Context, path string, p []byte, off int64) (int, error)
	// WriteAt makes the file and its directories if need be, and returns when the bytes are durable.
	WriteAt(ctx context.Context, path string, p []byte, off int64) error
	Remove(ctx context.Context, path string) error
}

// A File is a sealed file, or its copy.
type File struct {
	Name string // without a directory; it always stands for the same content on one node
	Size int64
	End  time.Time // of its newest content, to the second; retention counts from then
}

// An Archive holds the copies of one kind of file. It acts as the daemon whatever the principal of ctx is, and each
// of its calls to /dc/data takes dc.OpTimeout at most. It is safe for concurrent use.
type Archive struct {
	Files Files
	Kind  string    // such as "log"; not a number, since those name jobs
	Self  dc.NodeID // the node that this runs on
}

// List returns the complete copies of the node with that name, in the order of their names. A node may have none.
func (a *Archive) List(ctx context.Context, node string) ([]File, error) {
	complete, _, err := a.list(ctx, node)
	return complete, err
}

// ListWithTails adds the tails that no complete copy has replaced, whose Size is 0.
func (a *Archive) ListWithTails(ctx context.Context, node string) ([]File, error) {
	files, partial, err := a.list(ctx, node)
	files = append(files, slices.DeleteFunc(partial, func(f File) bool { return !f.isTail() || f.replacedBy(files) })...)
	slices.SortStableFunc(files, func(a, b File) int { return strings.Compare(a.Name, b.Name) })
	return files, err
}

// WriteTail makes the tail if need be, and returns when the bytes are durable. Retention counts from its End.
func (a *Archive) WriteTail(ctx context.Context, node string, tail File, p []byte, off int64) error {
	return a.write(ctx, node, File{Name: tail.Name, End: tail.End}, p, off)
}

// WriteCopy writes a piece of a tail or of a sealed file for another node, and returns when the bytes are durable.
func (a *Archive) WriteCopy(ctx context.Context, node string, f File, p []byte, off int64) error {
	return a.write(ctx, node, f, p, off)
}

// Nodes returns the names of the nodes that have made copies, including those that have left the cluster.
func (a *Archive) Nodes(ctx context.Context) (names []string, err error) {
	entries, err := a.entries(ctx, "")
	for _, e := range entries {
		names = append(names, e.Name)
	}
	return names, err
}

// Open returns a reader of a copy that List has named. It reads under ctx, and holds nothing that must be closed.
func (a *Archive) Open(ctx context.Context, node string, f File) io.ReaderAt {
	return readerAt(func(p []byte, off int64) (int, error) {
		ctx, cancel := a.own(ctx)
		defer cancel()
		n, err := a.Files.ReadAt(ctx, a.path(node, f.CopyName()), p, off)
		if err == nil && n < len(p) {
			err = io.EOF
		}
		return n, err
	})
}

type readerAt func(p []byte, off int64) (int, error)

func (r readerAt) ReadAt(p []byte, off int64) (int, error) { return r(p, off) }

func (a *Archive) list(ctx context.Context, node string) (complete, partial []File, err error) {
	entries, err := a.entries(ctx, node)
	for _, e := range entries {
		if f, ok := ParseCopyName(e.Name); ok && f.Size == e.Attr.Size && !f.isTail() {
			complete = append(complete, f)
		} else if ok {
			partial = append(partial, f)
		}
	}
	return complete, partial, err
}

func (a *Archive) entries(ctx context.Context, node string) ([]file.Entry, error) {
	ctx, cancel := a.own(ctx)
	defer cancel()
	entries, err := a.Files.List(ctx, a.path(node, ""))
	if errors.Is(err, dc.NotFound) {
		return nil, nil
	}
	return entries, err
}

func (a *Archive) write(ctx context.Context, node string, f File, p []byte, off int64) error {
	ctx, cancel := a.own(ctx)
	defer cancel()
	return a.Files.WriteAt(ctx, a.path(node, f.CopyName()), p, off)
}

func (a *Archive) remove(ctx context.Context, node string, f File) error {
	ctx, cancel := a.own(ctx)
	defer cancel()
	if err := a.Files.Remove(ctx, a.path(node, f.CopyName())); !errors.Is(err, dc.NotFound) {
		return err
	}
	return nil // another node was faster
}

// removeEmpty removes a node's directory unless it has a file. Workers cannot, and do not sweep.
func (a *Archive) removeEmpty(ctx context.Context, node string) error {
	files, ok := a.Files.(interface {
		RemoveEmpty(ctx context.Context, dir string) error
	})
	if !ok {
		return nil
	}
	ctx, cancel := a.own(ctx)
	defer cancel()
	err := files.RemoveEmpty(ctx, a.path(node, ""))
	if errors.Is(err, dc.NotFound) || errors.Is(err, dc.NotEmpty) {
		return nil
	}
	return err
}

func (a *Archive) own(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(dc.WithFence(dc.WithPrincipal(ctx, dc.System(a.Self)), dc.Fence{}), dc.OpTimeout)
}

// path keeps a node's name, which may come from a user, from leading out of the archive.
func (a *Archive) path(node, name string) string {
	return path.Join(file.JobsDir, a.Kind, path.Clean("/"+node), name)
}

func (f File) isTail() bool { return f.Size == 0 }

func (f File) replacedBy(copies []File) bool {
	return slices.ContainsFunc(copies, func(c File) bool { return strings.HasPrefix(c.Name, f.Name) })
}

// CopyName is the name of the file's copy.
func (f File) CopyName() string { return fmt.Sprintf("%s~%d~%d", f.Name, f.End.Unix(), f.Size) }

// ParseCopyName reads the name of a copy.
func ParseCopyName(name string) (f File, ok bool) {
	parts := strings.Split(name, "~")
	if len(parts) < 3 {
		return f, false
	}
	last := len(parts) - 1
	end, _ := strconv.ParseInt(parts[last-1], 10, 64)
	size, _ := strconv.ParseInt(parts[last], 10, 64)
	f = File{Name: strings.Join(parts[:last-1], "~"), Size: size, End: time.Unix(end, 0)}
	return f, f.CopyName() == name
}
