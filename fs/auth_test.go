package fs_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// logins is an Auth with one login, which all local callers share, and one deny rule.
type logins struct {
	mu         sync.Mutex
	user       uint32 // 0: mode open without a login
	anonymous  bool
	verb       dc.Verb
	denied     string
	generation uint64
	changed    chan struct{}
}

func (l *logins) set(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	l.generation++
	close(l.changed)
	l.changed = make(chan struct{})
}

func (l *logins) deny(verb dc.Verb, path string) { l.set(func() { l.verb, l.denied = verb, path }) }
func (l *logins) login(user uint32)              { l.set(func() { l.user, l.anonymous = user, false }) }
func (l *logins) logout()                        { l.set(func() { l.anonymous = true }) }

func (l *logins) Identify(p dc.Principal) dc.Principal {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.anonymous:
		p.Via = &dc.Delegation{Anonymous: true}
	case l.user == 0:
		p.Via = &dc.Delegation{Believed: true}
	default:
		p.UID, p.GID, p.Groups = l.user, l.user, []uint32{}
		p.Via = &dc.Delegation{User: "bob", Subject: l.user, Login: 1, Unchecked: true}
	}
	return p
}

func (l *logins) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if verb == l.verb && strings.HasPrefix(path+"/", l.denied+"/") {
		return dc.Errorf(dc.Denied, "", path, "denied by policy line 1")
	}
	return dc.Authorize(p, verb, path)
}

func (l *logins) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	l.mu.Lock()
	if strings.HasPrefix(l.denied, path+"/") {
		path = l.denied
	}
	l.mu.Unlock()
	return l.Authorize(p, verb, path)
}

func (l *logins) Generation() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.generation
}

func (l *logins) Changed() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed
}

// mountWithLogins mounts a tree "t" with the directory d and the file d/f, whose keys are not their paths.
func mountWithLogins(t *testing.T, extra map[string]synth.Node) (root string, _ *logins) {
	t.Helper()
	room, auth := newMemory("t"), &logins{changed: make(chan struct{})}
	room.dirs["d"], room.extra = newMemory("t/7"), extra
	room.dirs["d"].files["f"] = &memoryFile{key: "t/7/f", mode: 0o666, content: []byte("value")}
	m, err := fs.Mount(fs.Config{
		Mountpoint: filepath.Join(t.TempDir(), "dc"), Node: 7, Rooms: map[string]synth.Dir{"t": room}, Auth: auth,
	})
	if err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	t.Cleanup(func() {
		if err := m.Unmount(context.Background()); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	return m.Path(), auth
}

func tryOpen(path string, flags int) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o666)
	if err == nil {
		err = unix.Close(fd)
	}
	return err
}

// keepOpen opens a file without the runtime's poller, which would make it non-blocking.
func keepOpen(t *testing.T, path string, flags int) int {
	t.Helper()
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatalf("open %s: %v", path, err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	return fd
}

func wantErrno(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantLastError(t *testing.T, root, want string) {
	t.Helper()
	text, err := io.ReadAll(readerOf(keepOpen(t, root+"/.dc/errors", unix.O_RDONLY)))
	if last, _, _ := strings.Cut(string(text), "\n"); err != nil || !strings.Contains(last, want) {
		t.Errorf("the last error is %q (%v), want %q in it", last, err, want)
	}
}

type readerOf int

func (fd readerOf) Read(b []byte) (int, error) {
	n, err := unix.Read(int(fd), b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), err
}

func TestEveryOperationAsksThePolicy(t *testing.T) {
	root, auth := mountWithLogins(t, nil)
	d, f := root+"/t/d", root+"/t/d/f"
	getxattr := func() error { _, err := unix.Getxattr(f, "user.a", nil); return err }
	for _, op := range []struct {
		name   string
		verb   dc.Verb
		denied string
		do     func() error
	}{
		{"open for reading", dc.VerbRead, "t/d/f", func() error { return tryOpen(f, unix.O_RDONLY) }},
		{"open for both", dc.VerbRead, "t/d/f", func() error { return tryOpen(f, unix.O_RDWR) }},
		{"open for writing", dc.VerbWrite, "t/d/f", func() error { return tryOpen(f, unix.O_WRONLY) }},
		{"open to truncate", dc.VerbWrite, "t/d/f", func() error { return tryOpen(f, unix.O_RDONLY|unix.O_TRUNC) }},
		{"opendir", dc.VerbRead, "t/d", func() error { return tryOpen(d, unix.O_DIRECTORY) }},
		{"truncate", dc.VerbWrite, "t/d/f", func() error { return unix.Truncate(f, 0) }},
		{"chmod", dc.VerbWrite, "t/d/f", func() error { return unix.Chmod(f, 0o666) }},
		{"setxattr", dc.VerbWrite, "t/d/f", func() error { return unix.Setxattr(f, "user.a", []byte("1"), 0) }},
		{"getxattr", dc.VerbRead, "t/d/f", getxattr},
		{"removexattr", dc.VerbWrite, "t/d/f", func() error { return unix.Removexattr(f, "user.a") }},
		{"create", dc.VerbWrite, "t/d/g", func() error { return tryOpen(d+"/g", unix.O_CREAT|unix.O_WRONLY) }},
		{"mknod", dc.VerbWrite, "t/d/n", func() error { return unix.Mknod(d+"/n", unix.S_IFREG|0o666, 0) }},
		{"create to read", dc.VerbRead, "t/d/r", func() error { return tryOpen(d+"/r", unix.O_CREAT|unix.O_RDWR) }},
		{"rename what is not readable", dc.VerbRead, "t/d/g", func() error { return unix.Rename(d+"/g", d+"/h") }},
		{"rename from above a rule", dc.VerbWrite, "t/d/h/x", func() error { return unix.Rename(d+"/h", d+"/i") }},
		{"rename onto a rule", dc.VerbWrite, "t/d/j", func() error { return unix.Rename(d+"/i", d+"/j") }},
		{"unlink", dc.VerbWrite, "t/d/j", func() error { return unix.Unlink(d + "/j") }},
		{"mkdir", dc.VerbWrite, "t/d/e", func() error { return unix.Mkdir(d+"/e", 0o777) }},
		{"rmdir", dc.VerbWrite, "t/d/e", func() error { return unix.Rmdir(d + "/e") }},
	} {
		auth.deny(op.verb, op.denied)
		wantErrno(t, op.name, op.do(), unix.EACCES)
		wantLastError(t, root, "denied by policy line 1")
		auth.deny(op.verb, "t/d/other")
		wantErrno(t, op.name+" under another rule", op.do(), nil)
	}
}

func TestAFileWithoutAttributesIgnoresTheExpiryOfACopiedRow(t *testing.T) {
	root, auth := mountWithLogins(t, map[string]synth.Node{"c": synth.Ctl("t/c", synth.CtlSpec{})})
	set := func(name string) error { return unix.Setxattr(root+"/t/c", name, []byte("2030-01-02T15:04:05Z"), 0) }
	wantErrno(t, "the expiry", set("user.dc.expires"), nil)
	wantErrno(t, "another attribute", set("user.a"), unix.ENOTSUP)
	auth.deny(dc.VerbWrite, "t/c")
	wantErrno(t, "without write", set("user.dc.expires"), unix.EACCES)
}

func TestQuestionNeedsOnlyRead(t *testing.T) {
	root, auth := mountWithLogins(t, map[string]synth.Node{"q": synth.Clone("t/q", synth.CloneSpec{Question: true})})
	auth.deny(dc.VerbWrite, "t")
	wantErrno(t, "without write", tryOpen(root+"/t/q", unix.O_RDWR), nil)
	auth.deny(dc.VerbRead, "t")
	wantErrno(t, "without read", tryOpen(root+"/t/q", unix.O_WRONLY), unix.EACCES)
}

func TestCallerWithoutLoginSeesOnlyTheTop(t *testing.T) {
	root, auth := mountWithLogins(t, nil)
	auth.logout()
	wantErrno(t, "list /dc", tryOpen(root, unix.O_DIRECTORY), nil)
	wantErrno(t, "stat a tree", unix.Stat(root+"/t", new(unix.Stat_t)), nil)
	wantErrno(t, "list a tree", tryOpen(root+"/t", unix.O_DIRECTORY), unix.EACCES)
	wantErrno(t, "stat in a tree", unix.Stat(root+"/t/d", new(unix.Stat_t)), unix.EACCES)
	wantLastError(t, root, "dcctl login")
	expect(t, root, "grep ^login .dc/whoami", "login none")
}

func TestDescriptorsAreCheckedAgain(t *testing.T) {
	root, auth := mountWithLogins(t, nil)
	auth.login(1001)
	file, dir := keepOpen(t, root+"/t/d/f", unix.O_RDWR), keepOpen(t, root+"/t/d", unix.O_DIRECTORY)
	check := func(when string, want error) {
		t.Helper()
		_, err := unix.Pread(file, make([]byte, 1), 0)
		wantErrno(t, "read "+when, err, want)
		_, err = unix.Pwrite(file, []byte("x"), 0)
		wantErrno(t, "write "+when, err, want)
		wantErrno(t, "ftruncate "+when, unix.Ftruncate(file, 1), want)
		wantErrno(t, "flock "+when, unix.Flock(file, unix.LOCK_EX), want)
		_, err = unix.ReadDirent(dir, make([]byte, 4096))
		wantErrno(t, "readdir "+when, err, want)
	}
	check("at first", nil)
	auth.deny(dc.VerbRead, "t/d")
	check("under a new rule", unix.EACCES)
	auth.deny("", "")
	check("without the rule", nil)
	auth.login(1002)
	check("as another user", unix.EACCES)
	auth.logout()
	check("after the logout", unix.EACCES)
	wantErrno(t, "unlock after the logout", unix.Flock(file, unix.LOCK_UN), nil)
	auth.login(1001)
	wantErrno(t, "another's lock", unix.Flock(keepOpen(t, root+"/t/d/f", unix.O_RDWR), unix.LOCK_EX|unix.LOCK_NB), nil)
}

func TestBlockedCallsEndAtLogout(t *testing.T) {
	waiting := make(chan struct{})
	tail := synth.Stream("t/tail", synth.StreamSpec{Open: func(context.Context, uint32) (synth.Source, error) {
		return synth.Once(func(ctx context.Context) ([]byte, error) {
			close(waiting)
			<-ctx.Done()
			return nil, ctx.Err()
		}), nil
	}})
	root, auth := mountWithLogins(t, map[string]synth.Node{"tail": tail})
	auth.login(1001)
	stream, waiter := keepOpen(t, root+"/t/tail", unix.O_RDONLY), keepOpen(t, root+"/t/d/f", unix.O_RDWR)
	wantErrno(t, "flock", unix.Flock(keepOpen(t, root+"/t/d/f", unix.O_RDWR), unix.LOCK_EX), nil)
	ended := make(chan error)
	go func() { ended <- unix.Flock(waiter, unix.LOCK_EX) }()
	go func() { _, err := unix.Read(stream, make([]byte, 1)); ended <- err }()
	<-waiting
	auth.deny(dc.VerbRead, "t/other") // a change that does not concern them
	auth.logout()
	wantErrno(t, "a blocked call", <-ended, unix.EACCES)
	wantErrno(t, "the other blocked call", <-ended, unix.EACCES)
	wantLastError(t, root, "dcctl login")
}

func TestRequestIsNotCommittedAfterLogout(t *testing.T) {
	committed := false
	commit := func(context.Context, []byte) (synth.Source, error) { committed = true; return nil, nil }
	t.Cleanup(func() { // after the unmount
		if committed {
			t.Error("the request was committed")
		}
	})
	root, auth := mountWithLogins(t, map[string]synth.Node{"c": synth.Clone("t/c", synth.CloneSpec{Commit: commit})})
	auth.login(1001)
	fd, err := unix.Open(root+"/t/c", unix.O_RDWR|unix.O_CLOEXEC, 0)
	wantErrno(t, "open", err, nil)
	_, err = unix.Write(fd, []byte("request"))
	wantErrno(t, "write", err, nil)
	auth.logout()
	wantErrno(t, "close", unix.Close(fd), unix.EACCES)
}

// The kernel lets root pass every mode, so the mount must check them for the user that root is logged in as.
func TestModesHoldForRootAsAnotherUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	private := &memoryFile{key: "t/private", mode: 0o600}
	public := &memoryFile{key: "t/public", mode: 0o644}
	root, auth := mountWithLogins(t, map[string]synth.Node{
		"private": private, "public": public, "static": synth.Static("t/static"),
	})
	auth.login(1001)
	wantErrno(t, "read 0600", tryOpen(root+"/t/private", unix.O_RDONLY), unix.EACCES)
	wantLastError(t, root, "uid 1001 may not read it")
	wantErrno(t, "read 0644", tryOpen(root+"/t/public", unix.O_RDONLY), nil)
	wantErrno(t, "write 0644", tryOpen(root+"/t/public", unix.O_WRONLY), unix.EACCES)
	wantErrno(t, "truncate 0644", unix.Truncate(root+"/t/public", 0), unix.EACCES)
	wantErrno(t, "chmod", unix.Chmod(root+"/t/public", 0o666), unix.EPERM)
	wantErrno(t, "mkdir in 0755", unix.Mkdir(root+"/t/static/d", 0o777), unix.EACCES)
}
