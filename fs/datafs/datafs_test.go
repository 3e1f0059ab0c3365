package datafs_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/posixtest"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/fs/datafs"
	"missingos/fs/internal/notifier"
	"missingos/fs/internal/selfcall"
	"missingos/fs/keeper"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

func TestMain(m *testing.M) {
	if last := os.Args[len(os.Args)-1]; last == notifier.Argument || last == selfcall.Argument {
		unix.Exit(keeper.ShimMain()) // os.Exit would sleep under the race detector
	}
	if path := os.Getenv(mapPath); path != "" {
		mapFile(path)
		return
	}
	if path := os.Getenv(watchPath); path != "" {
		watchFile(path)
		return
	}
	if path := os.Getenv(storePath); path != "" {
		storeInFile(path)
		return
	}
	_ = os.Setenv("GORACE", "atexit_sleep_ms=0") // or each of the children above takes a second to exit under -race
	goleak.VerifyTestMain(m)
}

// mount attaches node n's /dc and gives the path of its data directory.
func mount(t *testing.T, c *datatest.Cluster, n dc.NodeID) string {
	t.Helper()
	return mountOf(t, c.Files(n), n)
}

// mountOf is mount with a service of the test's own.
func mountOf(t *testing.T, service datafs.Service, n dc.NodeID) string {
	t.Helper()
	dir, _ := mountRoom(t, service, n)
	return dir
}

// mountRoom is mountOf, and gives the room too.
func mountRoom(t *testing.T, service datafs.Service, n dc.NodeID, opts ...func(*datafs.Config)) (string, *datafs.FS) {
	t.Helper()
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skip("no FUSE here")
	}
	door := synth.NewDoor(n, nil)
	dir := t.TempDir()
	cfg := datafs.Config{Service: service, Path: filepath.Join(dir, "dc", "data"), Door: door, Node: n}
	for _, set := range opts {
		set(&cfg)
	}
	data := datafs.New(cfg)
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // so that tests can be other users
		t.Fatal(err)
	}
	m, err := fs.Mount(fs.Config{Mountpoint: filepath.Join(dir, "dc"), Node: n, Door: door, Data: data, DataControl: data.Control, KillPriv: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := m.Unmount(ctx); err != nil {
			t.Error(err)
		}
		if err := data.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	return filepath.Join(m.Path(), "data"), data
}

// clusterMounts names the /dc of two nodes of a running cluster (colon between), to run these tests on instead of services in this process.
const clusterMounts = "DC_TEST_MOUNTS"

// two gives the data directories of two nodes: a fresh one of a running cluster, or of services in this process.
// Below TestWithWriteBack they have write-back, and the test fails unless a uses it.
func two(t *testing.T, opts ...datatest.Option) (a, b string) {
	t.Helper()
	a, b = twoMounts(t, opts...)
	if strings.HasPrefix(t.Name(), "TestWithWriteBack/") {
		return writeBackTree(t, a, b)
	}
	return a, b
}

func twoMounts(t *testing.T, opts ...datatest.Option) (a, b string) {
	t.Helper()
	given := os.Getenv(clusterMounts)
	if given == "" {
		if os.Getenv("DC_LONG") != "" {
			opts = append(opts, datatest.LongLeases())
		}
		c := datatest.New(t, 3, opts...)
		return mount(t, c, 1), mount(t, c, 2)
	}
	first, second, _ := strings.Cut(given, ":")
	top, err := os.MkdirTemp(filepath.Join(first, "data"), "test")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(top) })
	check(t, os.Chmod(top, 0o755)) // so that tests can be other users
	return top, filepath.Join(second, "data", filepath.Base(top))
}

func TestPosix(t *testing.T) {
	root, _ := two(t)
	for name, fn := range posixtest.All {
		if name == "FcntlFlockLocksFile" {
			continue // it wants two descriptors of one process to exclude each other, which POSIX forbids and ext4 does not do
		}
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(root, name)
			if err := os.Mkdir(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			fn(t, dir)
		})
	}
}

// A file without a name can be opened again where it is open, as /proc/self/fd has it.
func TestAnOpenFileWithoutANameIsOpenedAgain(t *testing.T) {
	c := datatest.New(t, 1)
	dir := mount(t, c, 1)
	f, err := os.Create(filepath.Join(dir, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString("still here"); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(f.Name()); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd())); err != nil || string(b) != "still here" {
		t.Errorf("read %q, %v", b, err)
	}
}
