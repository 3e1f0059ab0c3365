package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
)

const absent = "no such file or directory"

// A longChange is made to the directory d, whose sub/f has 3 bytes and sub/new 5. path and held are what lstat of sub/f
// and fstat of an O_PATH descriptor of that file must show afterwards.
type longChange struct {
	name, path, held string
	do               func(d string) error
}

var longChanges = []longChange{
	{"chmod", "mode 100600", "mode 100600", func(d string) error { return unix.Chmod(d+"/sub/f", 0o600) }},
	{"link", "2 links", "2 links", func(d string) error { return unix.Link(d+"/sub/f", d+"/g") }},
	{"write", "7 bytes", "7 bytes", func(d string) error { return putFile(d+"/sub/f", "changed") }},
	{"unlink", absent, "", func(d string) error { return unix.Unlink(d + "/sub/f") }},
	{"rename", absent, "3 bytes", func(d string) error { return unix.Rename(d+"/sub/f", d+"/g") }},
	{"replace", "5 bytes", "", func(d string) error { return unix.Rename(d+"/sub/new", d+"/sub/f") }},
	{"exchange", "5 bytes", "3 bytes", func(d string) error {
		return unix.Renameat2(unix.AT_FDCWD, d+"/sub/new", unix.AT_FDCWD, d+"/sub/f", unix.RENAME_EXCHANGE)
	}},
	{"a directory in its place", "mode 40755", "", func(d string) error {
		return errors.Join(unix.Unlink(d+"/sub/f"), unix.Mkdir(d+"/sub/f", 0o755))
	}},
	{"rename above", absent, "3 bytes", func(d string) error { return unix.Rename(d+"/sub", d+"/moved") }},
	{"rename after a chmod", absent, "mode 100600", func(d string) error {
		return errors.Join(unix.Chmod(d+"/sub/f", 0o600), unix.Rename(d+"/sub/f", d+"/sub/g"))
	}},
	{"remove-tree", absent, "", func(d string) error { return putFile(d+"/.dc/ctl", "remove-tree sub\n") }},
	{"rollback", "1 bytes", "", func(d string) error { return putFile(d+"/.dc/ctl", "rollback first\n") }},
	{"write-back", absent, "", func(d string) error {
		err := putFile(d+"/.dc/ctl", "writeback on\n")
		for i := range 20 {
			err = errors.Join(err, putFile(fmt.Sprint(d, "/sub/", i), ""))
		}
		return errors.Join(err, unix.Unlink(d+"/sub/f"))
	}},
}

func TestLongEntriesGoWithEachChange(t *testing.T) {
	t.Parallel() // it mostly waits
	n := mountLong(t, true, nil, datatest.Groups(2))
	ways := map[string]string{"this mount": n.here, "a task": n.task, "another node": n.other}
	dirs := map[string]string{}
	for way := range ways {
		for _, c := range longChanges {
			dir := fmt.Sprint("/", len(dirs))
			dirs[c.name+" by "+way] = dir
			check(t, os.MkdirAll(n.other+dir+"/sub", 0o755))
			if c.name == "rollback" {
				check(t, errors.Join(putFile(n.other+dir+"/sub/f", "1"), putFile(n.other+dir+"/.dc/ctl", "snapshot first\n")))
			}
			check(t, errors.Join(putFile(n.other+dir+"/sub/f", "old"), putFile(n.other+dir+"/sub/new", "newer")))
		}
	}
	time.Sleep(quietAfter)
	for way, there := range ways {
		for _, c := range longChanges {
			if way == "a task" && strings.Contains("remove-tree rollback write-back", c.name) {
				there = n.here // its caller would need a login
			}
			t.Run(c.name+" by "+way, func(t *testing.T) {
				dir := dirs[c.name+" by "+way]
				paths := []string{n.here + dir + "/sub/f", n.task + dir + "/sub/f"}
				n.keep(t, paths...)
				held := []int{open(t, paths[0], unix.O_PATH, 0), open(t, paths[1], unix.O_PATH, 0)}
				check(t, c.do(there+dir))
				for i, path := range paths {
					got := sightOf(held[i])
					if !strings.Contains(got, c.held) || c.held == "" && c.name != "remove-tree" &&
						strings.Contains(got, "1 links, 0:0, 3 bytes") {
						t.Errorf("a descriptor of %s shows %s, want %q", path, got, c.held)
					}
					if got := sight(path); !strings.Contains(got, c.path) {
						t.Errorf("%s shows %s, want %s", path, got, c.path)
					}
				}
			})
		}
	}
}

// quietFiles makes files through the other node, and waits until they are quiet.
func (n *longNode) quietFiles(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		check(t, os.MkdirAll(n.other+path[:strings.LastIndexByte(path, '/')], 0o755))
		check(t, putFile(n.other+path, "old"))
	}
	time.Sleep(quietAfter)
}

func TestALongNameThatThisKernelHasMovedIsWithdrawn(t *testing.T) {
	t.Parallel()
	n := mountLong(t, true, nil)
	n.quietFiles(t, "/a/f", "/a/x", "/b/y")
	n.keep(t, n.here+"/a/f", n.here+"/a/x", n.here+"/b/y")
	check(t, unix.Rename(n.here+"/a/f", n.here+"/b/f"))
	check(t, unix.Renameat2(unix.AT_FDCWD, n.here+"/a/x", unix.AT_FDCWD, n.here+"/b/y", unix.RENAME_EXCHANGE))
	for _, name := range []string{"/b/f", "/a/x", "/b/y"} {
		check(t, unix.Rename(n.other+name, n.other+name+"2"))
		if got := sight(n.here + name); got != absent {
			t.Errorf("%s shows %s", name, got)
		}
	}
}

func TestAnOpenFileHasNoLongAttributes(t *testing.T) {
	t.Parallel()
	n := mountLong(t, true, nil)
	n.quietFiles(t, "/d/f")
	n.keep(t, n.here+"/d/f")
	fd := openOnce(t, n.here+"/d/f", unix.O_RDONLY)
	if !n.asksAgain(t, n.here+"/d/f") {
		t.Error("the kernel keeps the attributes of an open file")
	}
	check(t, unix.Close(fd))
	n.keep(t, n.here+"/d/f")
}

func TestLongEntriesNeedTheFlagAndTheFormat(t *testing.T) {
	t.Parallel()
	var finalized atomic.Bool
	off := mountLong(t, false, nil)
	upgrading := mountLong(t, true, func(cfg *datafs.Config) {
		cfg.Formats = cfg.Formats.With(dc.Format016, func() error {
			if finalized.Load() {
				return nil
			}
			return dc.Errorf(dc.Unsupported, "", "", "not finalized")
		})
	})
	check(t, putFile(off.other+"/f", ""))
	upgrading.quietFiles(t, "/f")
	for range 5 {
		if !off.asksAgain(t, off.here+"/f") || !upgrading.asksAgain(t, upgrading.here+"/f") {
			t.Fatal("the kernel has a long entry")
		}
	}
	finalized.Store(true)
	upgrading.keep(t, upgrading.here+"/f")
}

// changingAuth allows everything, until it is told to admit nobody.
type changingAuth struct {
	generation atomic.Uint64
	closed     atomic.Bool
}

func (a *changingAuth) Rules() *policy.Rules { return nil }
func (a *changingAuth) Generation() uint64   { return a.generation.Load() }

func (a *changingAuth) Authorize(dc.Principal, dc.Verb, string) error {
	if a.closed.Load() {
		return dc.Errorf(dc.Denied, "", "", "not logged in")
	}
	return nil
}

func TestWhoMayNotLookANameUpFindsNoLongEntry(t *testing.T) {
	t.Parallel()
	auth := &changingAuth{}
	n := mountLong(t, true, func(cfg *datafs.Config) { cfg.Auth = auth })
	n.quietFiles(t, "/d/f", "/e/f")
	n.keep(t, n.here+"/e/f")
	held := open(t, n.here+"/e/f", unix.O_PATH, 0)
	var st unix.Stat_t
	check(t, unix.Fstat(held, &st))
	before := n.answers(st.Ino).Load()
	auth.generation.Add(1)
	eventually(t, func() error {
		if sightOf(held); n.answers(st.Ino).Load() == before {
			return errors.New("the entry outlasts a change of the policy")
		}
		return nil
	})

	n.keep(t, n.here+"/d/f")
	dir := open(t, n.here+"/d", unix.O_PATH, 0)
	auth.closed.Store(true) // as for another user, under the same policy
	defer auth.closed.Store(false)
	time.Sleep(time.Second)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	check(t, unix.Setfsuid(1234)) // root would count as the daemon
	defer func() { check(t, unix.Setfsuid(0)) }()
	if err := unix.Fstatat(dir, "f", &st, 0); err != unix.EACCES {
		t.Errorf("stat in a working directory: %v, want EACCES", err)
	}
}

func TestANodeThatIsCutOffKeepsNoLongEntryBeyondItsLease(t *testing.T) {
	t.Parallel()
	n := mountLong(t, true, nil)
	n.quietFiles(t, "/d/f")
	n.keep(t, n.here+"/d/f")
	held := open(t, n.here+"/d/f", unix.O_PATH, 0)
	n.cluster.Deafen(2, true)
	check(t, unix.Chmod(n.other+"/d/f", 0o600))
	var asking sync.WaitGroup
	asking.Go(func() {
		if got := sightOf(held); strings.Contains(got, "100644") {
			t.Errorf("the descriptor shows %s", got)
		}
	})
	time.Sleep(100 * time.Millisecond)
	n.cluster.Deafen(2, false)
	asking.Wait()
}

// The name is doubted while a call has its directory locked, and that call then asks for the directory's attributes.
func TestTheHolderOfADirectorysLockIsNotKeptAtItsGate(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(root string) error{
		"mkdir":  func(root string) error { return unix.Mkdir(root+"/d/new", 0o755) },
		"rename": func(root string) error { return unix.Rename(root+"/source", root+"/d/new") },
		"link":   func(root string) error { return unix.Link(root+"/source", root+"/d/new") },
		"bind":   func(root string) error { return bindAt(root+"/d", "new") }, // the kernel does not repeat it
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := mountLong(t, true, nil)
			n.quietFiles(t, "/source", "/d/f")
			n.keep(t, n.here+"/d/f")
			removeOnce := sync.OnceValue(func() error { return unix.Unlink(n.other + "/d/f") })
			n.afterLookup.Store(new(func(name string) {
				if name == "new" {
					_ = removeOnce() // checked below
				}
			}))
			check(t, errors.Join(call(n.here), removeOnce()))
			if got := sight(n.here + "/d/f"); got != absent || n.refusals.Load() > 1 {
				t.Errorf("the removed file shows %s, after %d refusals", got, n.refusals.Load())
			}
		})
	}
}

// The kernel's stack does not show that open has ended its walk, so the call is refused and repeated.
func TestACreatorThatHoldsADirectorysLockIsNotKeptAtItsGate(t *testing.T) {
	t.Parallel()
	n := mountLong(t, true, nil)
	n.quietFiles(t, "/d/f")
	check(t, os.Mkdir(n.other+"/d/new", 0o755))
	n.keep(t, n.here+"/d/f")
	// A name that the kernel knows is looked up before the lock is taken.
	check(t, errors.Join(lstatErr(n.here+"/d/new"), unix.Rmdir(n.other+"/d/new")))
	removeOnce := sync.OnceValue(func() error { return unix.Unlink(n.other + "/d/f") })
	n.afterLookup.Store(new(func(name string) {
		if name == "new" {
			_ = removeOnce() // checked below
		}
	}))
	check(t, errors.Join(putFile(n.here+"/d/new", ""), removeOnce()))
	if got := sight(n.here + "/d/f"); got != absent || n.refusals.Load() > 1 {
		t.Errorf("the removed file shows %s, after %d refusals", got, n.refusals.Load())
	}
	t.Log(n.refusals.Load(), "calls were repeated")
}

// bindAt makes a socket in a directory, whose path may be too long for an address.
func bindAt(dir, name string) error {
	at, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(at)
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	return unix.Bind(socket, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/%s", at, name)})
}

// setxattr locks its directory without a walk through it.
func TestAnUnusualHolderOfADirectorysLockIsNotKeptAtItsGate(t *testing.T) {
	t.Parallel()
	n := mountLong(t, true, nil)
	n.quietFiles(t, "/d/f")
	n.keep(t, n.here+"/d/f")
	dir := open(t, n.here+"/d", unix.O_PATH, 0)
	check(t, unix.Unlink(n.other+"/d/f"))
	check(t, unix.Setxattr(fmt.Sprint("/proc/self/fd/", dir), "user.a", []byte("b"), 0))
	if got := sight(n.here + "/d/f"); got != absent || n.refusals.Load() != 0 {
		t.Errorf("the removed file shows %s, after %d refusals", got, n.refusals.Load())
	}
}

func TestNodesThatChangeTheSameDirectoriesSeeNoOldNameAndNoError(t *testing.T) {
	t.Parallel()
	const workers, each = 8, 25
	n := mountLong(t, true, nil)
	name := func(dir, worker, i int) string { return fmt.Sprintf("/%d/%d-%d", dir%2, worker, i) }
	var all []string
	for w := range workers {
		for i := range each {
			all = append(all, name(i, w, i))
		}
	}
	n.quietFiles(t, all...)
	for _, root := range []string{n.here, n.task} {
		n.keep(t, root+all[0])
		for _, path := range all {
			check(t, errors.Join(lstatErr(root+path), lstatErr(root+path)))
		}
	}
	roots := []string{n.other, n.here, n.other, n.task}
	var working sync.WaitGroup
	for w := range workers {
		working.Go(func() {
			for i := range each {
				root, from, to := roots[w%len(roots)], name(i, w, i), name(i+1, w, i)
				err := unix.Rename(root+from, root+to)
				if i%3 == 0 {
					err = errors.Join(err, unix.Unlink(root+to), putFile(root+to, "newer"))
				}
				if err != nil {
					t.Errorf("%s: %v", root+from, err)
				}
				for _, root := range roots {
					if old, now := sight(root+from), sight(root+to); old != absent || !strings.Contains(now, "bytes") {
						t.Errorf("%s shows %s, and its new name %s", root+from, old, now)
					}
				}
			}
		})
	}
	working.Wait()
	t.Log(n.refusals.Load(), "calls were repeated")
}

// Each rename of a long name has the new name doubted, while other renames wait for the same lock.
func TestRenamesIntoOneDirectoryAreNotRefusedAgainAndAgain(t *testing.T) {
	t.Parallel()
	const workers, each = 6, 30
	n := mountLong(t, true, nil)
	var all []string
	for i := range workers * each {
		all = append(all, fmt.Sprintf("/%d/%d", i%(4*workers), i))
	}
	check(t, os.Mkdir(n.other+"/to", 0o755))
	n.quietFiles(t, all...)
	n.keep(t, n.here+all[0])
	for _, path := range all {
		check(t, lstatErr(n.here+path))
	}
	var working sync.WaitGroup
	for w := range workers {
		working.Go(func() {
			for i := w; i < len(all); i += workers {
				if err := unix.Rename(n.here+all[i], fmt.Sprint(n.here, "/to/", i)); err != nil {
					t.Errorf("%s: %v", all[i], err)
				}
			}
		})
	}
	working.Wait()
	if got := n.refusals.Load(); got > workers*each/4 {
		t.Errorf("%d calls were refused", got)
	}
}

// heldUnlink is a service whose changes wait just before they are sent.
type heldUnlink struct {
	*writeback.Cache
	reached, released chan struct{}
}

func (s heldUnlink) SetKeeper(k file.Keeper) { s.Cache.SetKeeper(heldKeeper{k, s}) }

type heldKeeper struct {
	file.Keeper
	service heldUnlink
}

func (k heldKeeper) Changing(ctx context.Context, inos []file.Ino) {
	k.Keeper.Changing(ctx, inos)
	chans.Wake(k.service.reached)
	<-k.service.released
}

func TestASlowUnlinkHoldsUpNoPathThroughItsDirectory(t *testing.T) {
	t.Parallel()
	s := heldUnlink{reached: make(chan struct{}, 1), released: make(chan struct{})}
	n := mountLong(t, true, func(cfg *datafs.Config) {
		s.Cache = cfg.Service.(*writeback.Cache)
		cfg.Service = s
	})
	n.quietFiles(t, "/d/f", "/d/sub/g")
	n.keep(t, n.here+"/d/f", n.here+"/d/sub/g")
	var removing sync.WaitGroup
	removing.Go(func() {
		if err := unix.Unlink(n.here + "/d/f"); err != nil {
			t.Error(err)
		}
	})
	<-s.reached
	if err := lstatErr(n.here + "/d/sub/g"); err != nil {
		t.Error(err)
	}
	close(s.released)
	removing.Wait()
	if got := sight(n.here + "/d/f"); got != absent {
		t.Errorf("the removed file shows %s", got)
	}
}
