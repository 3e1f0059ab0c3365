package files

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pkg/sftp"
	"golang.org/x/sys/unix"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start serves in a new directory, which stands for the mount. The files are open from the beginning.
func start(t *testing.T, files map[string]*file) (replies, requests *os.File) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	check(t, err)
	t.Chdir(dir)
	in, requests, err := os.Pipe()
	check(t, err)
	replies, out, err := os.Pipe()
	check(t, err)
	check(t, replies.SetReadDeadline(time.Now().Add(time.Minute)))
	done := make(chan error)
	go func() { done <- (&server{mount: dir, files: files, out: out}).serve(in) }()
	t.Cleanup(func() { check(t, errors.Join(requests.Close(), <-done, in.Close(), out.Close(), replies.Close())) })
	return replies, requests
}

func newClient(t *testing.T) *sftp.Client {
	c, err := sftp.NewClientPipe(start(t, map[string]*file{}))
	check(t, err)
	return c
}

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	if err != nil || string(got) != want {
		t.Errorf("%s has %.40q, %v; want %.40q", path, got, err, want)
	}
}

func TestHandleFollowsItsFileThroughARename(t *testing.T) {
	c := newClient(t)
	data := make([]byte, 1<<20)
	rand.Read(data)
	f, err := c.Create("a")
	check(t, err)
	_, err = f.Write(data)
	check(t, errors.Join(err, c.Rename("a", "b"), f.Truncate(700_001), f.Chmod(0o604), f.Sync()))
	info, err := f.Stat()
	check(t, err)
	if info.Size() != 700_001 || info.Mode() != 0o604 {
		t.Errorf("got size %d and mode %v", info.Size(), info.Mode())
	}
	got, err := io.ReadAll(io.NewSectionReader(f, 0, 1<<20))
	check(t, errors.Join(err, f.Close()))
	if !bytes.Equal(got, data[:700_001]) {
		t.Errorf("read %d bytes that differ from those written", len(got))
	}
}

func TestRefusalsLeaveFilesAlone(t *testing.T) {
	c := newClient(t)
	check(t, errors.Join(os.WriteFile("a", []byte("a"), 0o600), os.WriteFile("b", []byte("b"), 0o600)))
	check(t, unix.Mkfifo("pipe", 0o600))
	_, exclusive := c.OpenFile("a", os.O_WRONLY|os.O_CREATE|os.O_EXCL|os.O_TRUNC)
	_, pipe := c.Open("pipe")
	for name, err := range map[string]error{
		"rename": c.Rename("a", "b"), "rmdir": c.RemoveDirectory("a"), "O_EXCL": exclusive, "pipe": pipe,
	} {
		if err == nil {
			t.Errorf("%s succeeded", name)
		}
	}
	wantContent(t, "b", "b")
	check(t, c.PosixRename("a", "b"))
	wantContent(t, "b", "a")
}

func TestExpandPath(t *testing.T) {
	home, err := filepath.EvalSymlinks(t.TempDir())
	check(t, err)
	t.Chdir(home)
	t.Setenv("USER", "ada")
	check(t, errors.Join(os.MkdirAll("a/b", 0o700), os.Symlink("a/b", "link")))
	for path, want := range map[string]string{
		"": home, "~": home, "~ada/a": home + "/a", "~//a": home + "/a", "link/..": home + "/a", "/": "/",
		"link/new/": home + "/a/b/new", "new/new": "", "~no-such-user/a": "", "~root": "/root",
	} {
		if got, err := expandPath(path); (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%q: got %q, %v; want %q", path, got, err, want)
		}
	}
}

// A rawClient sends requests without waiting for replies.
type rawClient struct {
	t                 *testing.T
	replies, requests *os.File
	buf               buffer
}

func newRawClient(t *testing.T, files map[string]*file) *rawClient {
	replies, requests := start(t, files)
	return &rawClient{t: t, replies: replies, requests: requests}
}

func (c *rawClient) send(packets ...packet) {
	for _, p := range packets {
		check(c.t, p.writeTo(c.requests))
	}
}

func (c *rawClient) want(packets ...packet) {
	c.t.Helper()
	for _, want := range packets {
		got, err := c.buf.read(c.replies)
		check(c.t, err)
		if !bytes.Equal(got[lengthBytes:], want[lengthBytes:]) {
			c.t.Fatalf("got %q, want %q", got[lengthBytes:], want[lengthBytes:])
		}
	}
}

const openWrite, openAppend, openCreate, hasSize, hasMode = 2, 4, 8, 1, 4

func status(id uint32, err error) packet { return request{id: id}.status(err) }
func closing(id uint32) packet           { return newPacket(typeClose, id).string("f1") }

func write(id uint32, offset uint64, data string) packet {
	return newPacket(typeWrite, id).string("f1").uint64(offset).string(data)
}

func (c *rawClient) create(path string, flags uint32) {
	c.send(newPacket(typeOpen, 0).string(path).uint32(openWrite | openCreate | flags).uint32(hasMode).uint32(0o700))
	c.want(newPacket(typeHandle, 0).string("f1"))
}

func TestModesAtCreation(t *testing.T) {
	c := newRawClient(t, map[string]*file{})
	c.create("file", 0)
	c.send(closing(1), newPacket(typeMkdir, 2).string("dir").uint32(hasMode).uint32(0o700))
	c.want(status(1, nil), status(2, nil))
	for _, path := range []string{"file", "dir"} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("%s: got %v, %v; want the mode 0700", path, info, err)
		}
	}
}

func TestAppendsKeepTheirOrderAndIgnoreOffsets(t *testing.T) {
	c := newRawClient(t, map[string]*file{})
	c.create("log", openAppend)
	const text = "abcdefghijklmnopqrstuvwxyz"
	for _, letter := range text {
		c.send(write(uint32(letter), 0, string(letter)))
	}
	c.send(closing('.'))
	for _, letter := range text + "." {
		c.want(status(uint32(letter), nil))
	}
	wantContent(t, "log", text)
}

func TestRefusedWriteFailsLaterChanges(t *testing.T) {
	c := newRawClient(t, map[string]*file{})
	check(t, os.WriteFile("row", []byte("old"), 0o600))
	c.create("row", 0)
	truncate := newPacket(typeFsetstat, 3).string("f1").uint32(hasSize).uint64(0)
	c.send(write(1, 1<<63, "a"), write(2, 0, "b"), truncate, closing(4))
	c.want(status(1, unix.EINVAL), status(2, unix.EINVAL), status(3, unix.EINVAL), status(4, unix.EINVAL))
	wantContent(t, "row", "old")
}

func TestBadRequests(t *testing.T) {
	c := newRawClient(t, map[string]*file{})
	c.send(newPacket(typeMkdir, 1).string("dir").uint32(hasMode), write(2, 0, "a"))
	c.want(status(1, sftp.ErrSSHFxBadMessage))
	c.want(newPacket(typeStatus, 2).uint32(uint32(sftp.ErrSSHFxFailure)).string(unix.EBADF.Error()).string(""))
	for _, in := range []string{"\xff\xff\xff\xff", "\x00\x00\x00\x00", "\x00\x00\x00\x09", "\x00\x00\x00\x05?1234"} {
		if err := (&server{out: io.Discard}).serve(bytes.NewBufferString(in)); err == nil {
			t.Errorf("%q is accepted", in)
		}
	}
}
