package tools

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// enterTree makes the working directory one with the sources in src and the destinations in dst.
func enterTree(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(os.MkdirAll("src/d", 0o755), os.MkdirAll("dst/dir", 0o755), os.Symlink("d/f", "src/link"),
		os.WriteFile("src/d/f", []byte("new"), 0o644), os.WriteFile("dst/file", []byte("old"), 0o644),
		os.Symlink("file", "dst/link"))
	if err != nil {
		t.Fatal(err)
	}
}

func list() (all []string) {
	_ = filepath.WalkDir(".", func(name string, e fs.DirEntry, _ error) error {
		if target, err := os.Readlink(name); err == nil {
			all = append(all, name+">"+target)
		} else if text, _ := os.ReadFile(name); !e.IsDir() {
			all = append(all, name+"="+string(text))
		}
		return nil
	})
	return all
}

func (c Copy) run() error {
	var archive bytes.Buffer
	if err := c.Pack(&archive, io.Discard); err != nil {
		return err
	}
	return c.Unpack(&archive)
}

func TestPathsFollowTheRulesOfDockerCp(t *testing.T) {
	for line, want := range map[string]string{ // nothing for an error
		"d/f none": "dst/none=new", "d/f none/": "", "d/f file": "dst/file=new", "d/f dir": "dst/dir/f=new",
		"d/f link": "dst/file=new", "d/f none/f": "", "d/f/ dir": "", "none dir": "",
		"d none": "dst/none/f=new", "d none/": "dst/none/f=new", "d file": "", "d none/d": "",
		"d dir": "dst/dir/d/f=new", "d/ dir/": "dst/dir/d/f=new", "d/. dir": "dst/dir/f=new",
		"d/. none": "dst/none/f=new", "link dir": "dst/dir/link>d/f", "link dir -L": "dst/dir/link=new",
	} {
		enterTree(t)
		words, before := strings.Fields(line), list()
		err := Copy{From: "src/" + words[0], To: "dst/" + words[1], FollowLink: len(words) > 2}.run()
		got := strings.Join(slices.DeleteFunc(list(), func(s string) bool { return slices.Contains(before, s) }), " ")
		if got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q and %v, want %q", line, got, err, want)
		}
	}
}

func TestACopyKeepsNamesModesAndTimesButNoSetID(t *testing.T) {
	enterTree(t)
	then := time.Unix(1e9, 0)
	err := errors.Join(os.Rename("src/d/f", "src/d/\xff"), os.Chmod("src/d/\xff", 0o751|fs.ModeSetuid),
		os.Chmod("src/d", 0o750), os.Chtimes("src/d/\xff", then, then), os.Chtimes("src/d", then, then),
		Copy{From: "src/d", To: "dst"}.run())
	if err != nil {
		t.Fatal(err)
	}
	for name, mode := range map[string]fs.FileMode{"dst/d": fs.ModeDir | 0o750, "dst/d/\xff": 0o751} {
		if info, err := os.Stat(name); err != nil || info.Mode() != mode || !info.ModTime().Equal(then) {
			t.Errorf("%q: %v, %v", name, info, err)
		}
	}
}

func TestAnArchiveThatIsCutShortLeavesTheOldFile(t *testing.T) {
	enterTree(t)
	var archive bytes.Buffer
	c, before := Copy{From: "src/d/f", To: "dst/file"}, list()
	if err := c.Pack(&archive, io.Discard); err != nil {
		t.Fatal(err)
	}
	if err := c.Unpack(io.LimitReader(&archive, 513)); err == nil || !slices.Equal(list(), before) {
		t.Errorf("%v, and the files are %q", err, list())
	}
}

// The input lists entries: DIR/, SYMLINK>TARGET, LINK=TARGET or FILE.
func FuzzAnArchiveChangesOnlyItsDestination(f *testing.F) {
	for _, entries := range []string{
		"d/ d/f", "d/ file", "file", "d/ d/../file", "d/ ../src/x", "d/ d/up>.. d/up/file", "d>. d/file",
		"d/ d/f>../file d/f", "d/ d/f=file d/f", "d=file", "d/ d/up>.. d/up/ d/up/x",
	} {
		f.Add(entries)
	}
	f.Fuzz(func(t *testing.T, entries string) {
		enterTree(t)
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		for entry := range strings.FieldsSeq(entries) {
			h := &tar.Header{Name: entry, Mode: 0o755}
			for sign, kind := range map[string]byte{">": tar.TypeSymlink, "=": tar.TypeLink} {
				if name, target, ok := strings.Cut(entry, sign); ok {
					h.Name, h.Linkname, h.Typeflag = name, target, kind
				}
			}
			_ = w.WriteHeader(h)
		}
		before := list()
		for range 2 { // the second finds the links of the first
			_ = Copy{From: "/d", To: "dst"}.Unpack(bytes.NewReader(archive.Bytes()))
		}
		after := slices.DeleteFunc(list(), func(s string) bool {
			return strings.HasPrefix(s, "dst/d") && strings.ContainsAny(s[5:6], "/>=")
		})
		if !slices.Equal(after, before) {
			t.Errorf("got %q, want %q", after, before)
		}
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestPackFollowsNoLinkThatReplacesADirectory(t *testing.T) {
	enterTree(t)
	err := errors.Join(os.WriteFile("src/d/a", make([]byte, 1<<20), 0o644),
		os.WriteFile("dst/f", []byte("secret"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	_ = Copy{From: "src"}.Pack(writerFunc(func(p []byte) (int, error) {
		if archive.Len() == 0 { // in the middle of src/d/a
			err = errors.Join(os.Rename("src/d", "moved"), os.Symlink("../dst", "src/d"))
		}
		return archive.Write(p)
	}), io.Discard)
	if err != nil || bytes.Contains(archive.Bytes(), []byte("secret")) {
		t.Errorf("the archive has a file from outside, or: %v", err)
	}
}
