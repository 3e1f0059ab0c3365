package build

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
)

// A buildContext is a directory without the files that .dockerignore names. Those do not leave the caller's machine.
type buildContext struct {
	dir     string
	ignored *patternmatcher.PatternMatcher
}

func openContext(dir, dockerfile string) (*buildContext, error) {
	names := []string{filepath.Join(dir, ".dockerignore"), filepath.Join(dir, ".containerignore")}
	if dockerfile != "" {
		names = slices.Insert(names, 0, dockerfile+".dockerignore")
	}
	name := firstFile(names...)
	text, err := readFile(name, MaxDockerfileBytes, "MaxDockerfileBytes")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	c := &buildContext{dir: dir}
	patterns, err := ignorefile.ReadAll(bytes.NewReader(text))
	if err == nil {
		c.ignored, err = patternmatcher.New(patterns)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, nil
}

// pack leaves out sockets, pipes and devices, and follows no link out of the directory.
func (c *buildContext) pack(ctx context.Context, to io.Writer) error {
	root, err := os.OpenRoot(c.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	p := &packer{buildContext: c, archive: tar.NewWriter(endingWriter{to, ctx.Err}), buffer: make([]byte, 32<<10)}
	err = p.archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: "./", Mode: 0o755})
	if err == nil {
		err = p.addEntries(root, "")
	}
	if err != nil {
		return fmt.Errorf("copy the context %s: %w", c.dir, err)
	}
	return p.archive.Close()
}

// An endingWriter fails once a build is interrupted.
type endingWriter struct {
	to    io.Writer
	ended func() error
}

func (w endingWriter) Write(p []byte) (int, error) {
	if err := w.ended(); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}

type packer struct {
	*buildContext
	archive   *tar.Writer
	buffer    []byte
	sizeBytes int64
}

func (p *packer) addEntries(dir *os.Root, prefix string) error {
	entries, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	for _, e := range entries {
		name := prefix + e.Name()
		ignored, err := p.ignored.MatchesOrParentMatches(name)
		if err == nil && !ignored {
			err = p.add(dir, e, name)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if !e.IsDir() || ignored && !p.hasExceptionIn(name) {
			continue
		}
		below, err := dir.OpenRoot(e.Name())
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := errors.Join(p.addEntries(below, name+"/"), below.Close()); err != nil {
			return err
		}
	}
	return nil
}

// hasExceptionIn tells whether a pattern with ! may match in an ignored directory. Others need not even be readable.
func (c *buildContext) hasExceptionIn(dir string) bool {
	return slices.ContainsFunc(c.ignored.Patterns(), func(p *patternmatcher.Pattern) bool {
		literal := p.String()
		if at := strings.IndexAny(literal, `*?[\`); at >= 0 {
			if literal = literal[:at]; p.Exclusion() && strings.HasPrefix(dir, literal) {
				return strings.Contains(p.String()[at:], "/") || strings.Contains(p.String(), "**")
			}
		}
		return p.Exclusion() && strings.HasPrefix(literal, dir+"/")
	})
}

func (p *packer) add(dir *os.Root, e fs.DirEntry, name string) error {
	info, err := e.Info()
	if err != nil {
		return err
	}
	// In GNU's format, names need not be UTF-8.
	h := &tar.Header{Name: name, Mode: int64(info.Mode().Perm()), ModTime: info.ModTime(), Format: tar.FormatGNU}
	if info.Mode()&fs.ModeSticky != 0 { // BuildKit would drop the set-id bits of a file
		h.Mode |= 0o1000
	}
	switch info.Mode().Type() {
	case 0:
		h.Typeflag, h.Size = tar.TypeReg, info.Size()
		return p.addFile(dir, e.Name(), h)
	case fs.ModeDir:
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
	case fs.ModeSymlink:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = dir.Readlink(e.Name()); err != nil {
			return err
		}
	default:
		return nil
	}
	return p.archive.WriteHeader(h)
}

func (p *packer) addFile(dir *os.Root, file string, h *tar.Header) error {
	if p.sizeBytes += h.Size; p.sizeBytes > MaxContextBytes {
		return fmt.Errorf("the context has more than %d GiB (MaxContextBytes); leave files out with .dockerignore",
			MaxContextBytes>>30)
	}
	f, err := dir.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := p.archive.WriteHeader(h); err != nil {
		return err
	}
	n, err := io.CopyBuffer(p.archive, io.LimitReader(f, h.Size), p.buffer)
	if err == nil && n < h.Size {
		return errors.New("it has shrunk while it was copied")
	}
	return err
}
