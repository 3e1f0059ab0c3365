package image

import (
	"archive/tar"
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	securejoin "github.com/cyphar/filepath-securejoin"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/magic"
)

// An unpacker writes below a root that nobody else can reach.
type unpacker struct {
	root     string
	rootID   uint32                     // see hostID
	left     int64                      // bytes
	written  map[[sha256.Size]byte]bool // sums of the paths of this layer, which its whiteouts spare
	mayWrite func(bytes int64) error    // fails if the caller has gone, or the node has no space
}

const (
	whiteout   = ".wh."
	opaque     = ".wh..wh..opq"
	entryBytes = 4096        // what a name counts for
	stepBytes  = 16 * dc.MiB // after which the disk is looked at again
)

// archive unpacks a tar. All its bytes also go to sum, if there is one.
func (u *unpacker) archive(from fs.FS, name string, sum io.Writer) error {
	f, err := from.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if sum == nil {
		sum = io.Discard
	}
	raw := bufio.NewReaderSize(io.TeeReader(f, sum), dc.MiB)
	plain, err := decompress(raw)
	if err != nil {
		return err
	}
	defer plain.Close()
	clear(u.written)
	for entries := tar.NewReader(plain); err == nil; {
		var h *tar.Header
		if h, err = entries.Next(); err == nil {
			err = u.entry(h, entries)
		}
	}
	if err != io.EOF {
		return fmt.Errorf("%s, read as a tar: %w", path.Base(name), err)
	}
	_, err = io.Copy(io.Discard, raw)
	return err
}

func decompress(r *bufio.Reader) (io.ReadCloser, error) {
	switch head, _ := r.Peek(magic.Bytes); magic.Of(head) {
	case magic.Gzip:
		return gzip.NewReader(r)
	case magic.Zstd:
		d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(128*dc.MiB))
		if err != nil {
			return nil, err
		}
		return d.IOReadCloser(), nil
	}
	return io.NopCloser(r), nil
}

// tree copies a directory.
func (u *unpacker) tree(from fs.FS, dir string) error {
	return fs.WalkDir(from, dir, func(name string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		a, _ := info.Sys().(file.Attr)
		h := &tar.Header{
			Name: name[len(dir):], Mode: int64(info.Mode().Perm()) | int64(a.Mode&0o7000),
			Uid: int(a.UID), Gid: int(a.GID), ModTime: info.ModTime(),
		}
		var content fs.File
		switch info.Mode().Type() {
		case fs.ModeDir:
			h.Typeflag = tar.TypeDir
		case fs.ModeNamedPipe:
			h.Typeflag = tar.TypeFifo
		case fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			h.Linkname, err = fs.ReadLink(from, name)
		case 0:
			if content, err = from.Open(name); err == nil {
				defer content.Close()
			}
			h.Typeflag, h.Size = tar.TypeReg, info.Size()
		default:
			return nil
		}
		if err != nil {
			return err
		}
		return u.entry(h, content)
	})
}

// resolve follows links in all but the last element of a name as if root were the root.
func (u *unpacker) resolve(name string) (dir, base string, err error) {
	dir, base = path.Split(path.Clean("/" + name))
	dir, err = securejoin.SecureJoin(u.root, dir)
	return dir, base, err
}

func (u *unpacker) entry(h *tar.Header, content io.Reader) error {
	if h.Size < 0 || h.Size > u.left-entryBytes {
		return fmt.Errorf("unpacked it exceeds the limit of %d GiB (MaxImageBytes)", dc.MaxImageBytes/dc.GiB)
	}
	if len(h.Name) > unix.PathMax || len(h.Linkname) > unix.PathMax || len(u.written) > dc.MaxImageNames {
		return fmt.Errorf("%.80s: a name is too long, or a layer has more than %d (MaxImageNames)", h.Name, dc.MaxImageNames)
	}
	if err := u.mayWrite(min(h.Size, stepBytes) + entryBytes); err != nil {
		return err
	}
	u.left -= h.Size + entryBytes
	dir, base, err := u.resolve(h.Name)
	if err != nil || base == "" {
		return err
	}
	defer keepTimes(dir)()
	switch gone, hides := strings.CutPrefix(base, whiteout); {
	case hides && u.belowNewFile(h.Name):
		return nil
	case base == opaque:
		return u.empty(dir)
	case hides && (gone == "" || gone == "." || gone == ".."):
		return fmt.Errorf("%s: a whiteout of no name", h.Name)
	case hides:
		return u.hide(filepath.Join(dir, gone))
	}
	to := filepath.Join(dir, base)
	for p := to; p != u.root && !u.written[sha256.Sum256([]byte(p))]; p = filepath.Dir(p) {
		u.written[sha256.Sum256([]byte(p))] = true
	}
	if was, err := os.Lstat(to); err == nil && (!was.IsDir() || h.Typeflag != tar.TypeDir) {
		if err := os.RemoveAll(to); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return u.create(to, h, content)
}

// hide removes what lower layers have put at a path and below it.
func (u *unpacker) hide(name string) error {
	info, err := os.Lstat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR):
		return nil
	case err != nil:
		return err
	case !u.written[sha256.Sum256([]byte(name))]:
		return os.RemoveAll(name)
	case info.IsDir():
		return u.empty(name)
	}
	return nil
}

// empty removes what lower layers have put into a directory.
func (u *unpacker) empty(dir string) (err error) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, u.hide(filepath.Join(dir, e.Name())))
	}
	return err
}

// belowNewFile tells whether this layer has replaced a directory above a whiteout by a file or a link. What the
// whiteout hides is gone then, and following the link would hide something else.
func (u *unpacker) belowNewFile(name string) bool {
	for above := path.Dir(path.Clean("/" + name)); above != "/"; above = path.Dir(above) {
		dir, base, err := u.resolve(above)
		if at := filepath.Join(dir, base); err == nil && u.written[sha256.Sum256([]byte(at))] {
			if info, err := os.Lstat(at); err == nil && !info.IsDir() {
				return true
			}
		}
	}
	return false
}

// create makes a name that does not exist, or is a directory and stays one.
func (u *unpacker) create(to string, h *tar.Header, content io.Reader) (err error) {
	switch h.Typeflag {
	case tar.TypeSymlink:
		err = os.Symlink(h.Linkname, to)
	case tar.TypeLink:
		dir, base, err := u.resolve(h.Linkname)
		if err != nil {
			return err
		}
		return os.Link(filepath.Join(dir, base), to)
	case tar.TypeDir:
		err = os.MkdirAll(to, 0o700)
	case tar.TypeReg, tar.TypeGNUSparse:
		var f *os.File
		if f, err = os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err == nil {
			err = errors.Join(u.fill(f, content, h.Size), f.Close())
		}
	case tar.TypeFifo:
		err = unix.Mkfifo(to, 0o600)
	default:
		return nil
	}
	if err != nil {
		return err
	}
	return u.setAttributes(to, h)
}

func (u *unpacker) fill(f *os.File, content io.Reader, size int64) error {
	for ; ; size -= stepBytes {
		if _, err := io.CopyN(f, content, min(size, stepBytes)); err != nil || size <= stepBytes {
			return err
		}
		if err := u.mayWrite(min(size-stepBytes, stepBytes)); err != nil {
			return err
		}
	}
}
