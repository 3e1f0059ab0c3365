package images

import (
	"archive/tar"
	"bytes"
	"cmp"
	_ "crypto/sha256" // for package digest
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/opencontainers/go-digest"
)

// A layer is a tar that is being written. It keeps its first error.
type layer struct {
	tar     *tar.Writer
	present map[string]bool // the paths of this layer and those below it
	err     error
}

// makeLayer returns the compressed tar that fill writes, and the digest of the plain one.
func makeLayer(present map[string]bool, fill func(*layer)) ([]byte, digest.Digest, error) {
	var out bytes.Buffer
	compressor, _ := gzip.NewWriterLevel(&out, gzip.BestSpeed)
	sum := digest.SHA256.Digester()
	l := &layer{tar: tar.NewWriter(io.MultiWriter(compressor, sum.Hash())), present: present}
	fill(l)
	err := cmp.Or(l.err, l.tar.Close(), compressor.Close())
	return out.Bytes(), sum.Digest(), err
}

func (l *layer) check(err error) { l.err = cmp.Or(l.err, err) }

// add writes an entry with an absolute name, after the directories above it that the image lacks.
func (l *layer) add(h tar.Header, content []byte) {
	if h.Name == "/" {
		return
	}
	if above := path.Dir(h.Name); !l.present[above] {
		l.dir(above, 0o755, 0)
	}
	l.present[h.Name] = true
	h.Name, h.Size, h.ModTime = h.Name[1:], int64(len(content)), time.Unix(1e9, 0)
	l.check(l.tar.WriteHeader(&h))
	_, err := l.tar.Write(content)
	l.check(err)
}

// dir adds a directory whose uid and gid are id.
func (l *layer) dir(name string, mode int64, id int) {
	l.add(tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: mode, Uid: id, Gid: id}, nil)
}

func (l *layer) file(name string, mode int64, content string) {
	l.add(tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode}, []byte(content))
}

func (l *layer) link(name, target string) {
	l.add(tar.Header{Typeflag: tar.TypeSymlink, Name: name, Mode: 0o777, Linkname: target}, nil)
}

// copy adds a file of this machine, following symbolic links.
func (l *layer) copy(from, to string, mode int64) {
	if !l.present[to] {
		content, err := os.ReadFile(from)
		l.check(err)
		l.file(to, mode, string(content))
	}
}

var absolutePath = regexp.MustCompile(`/\S+`)

// program adds a program of this machine, and the shared libraries that it needs.
func (l *layer) program(name, to string) {
	from, err := exec.LookPath(name)
	if err != nil {
		l.check(&exec.Error{Name: name, Err: exec.ErrNotFound})
		return
	}
	l.copy(from, to, 0o755)
	needed, _ := exec.Command("ldd", from).Output() // it fails for a static program
	for _, library := range absolutePath.FindAllString(string(needed), -1) {
		l.copy(library, library, 0o755)
	}
}

// tree adds all that is in a directory of this machine, with its modes and owners.
func (l *layer) tree(from, to string) {
	l.check(filepath.WalkDir(from, func(name string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		st, content := info.Sys().(*syscall.Stat_t), []byte(nil)
		below, _ := filepath.Rel(from, name)
		h := tar.Header{Name: path.Join(to, below), Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid)}
		switch e.Type() {
		case fs.ModeDir:
			h.Typeflag = tar.TypeDir
		case fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			h.Linkname, err = os.Readlink(name)
		default:
			h.Typeflag = tar.TypeReg
			content, err = os.ReadFile(name)
		}
		l.add(h, content)
		return err
	}))
}
