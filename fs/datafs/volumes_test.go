package datafs_test

import (
	"errors"
	"os"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// The task has no lease here, so only the state of the data groups can stop it.
func TestEveryChangeOfADeposedHolderIsRefused(t *testing.T) {
	for name, writeback := range map[string]file.Switch{"off": file.Off, "on": file.On} {
		t.Run("writeback "+name, func(t *testing.T) { testDeposedHolder(t, writeback) })
	}
}

func testDeposedHolder(t *testing.T, writeback file.Switch) {
	c := datatest.New(t, 3, datatest.Groups(3))
	n, held := mountCounted(t, c.Files(1)), &work.Volume{Job: 1, Fence: 5}
	host := n.data + "/v"
	check(t, os.Mkdir(host, 0o777))
	var st unix.Stat_t
	check(t, unix.Stat(host, &st))
	check(t, c.Files(1).Configure(t.Context(), file.Ino(st.Ino), file.Settings{Writeback: writeback}))
	v := n.guest(t, &synth.Guest{Fence: work.TaskFence(held.Job, held.Task, held.Fence)}).data + "/v"

	onFile := map[string]func(fd int) error{
		"write": func(fd int) error {
			_, err := unix.Pwrite(fd, []byte("late"), 0)
			return errors.Join(err, unix.Fsync(fd))
		},
		"ftruncate": func(fd int) error { return unix.Ftruncate(fd, 1) },
		"fallocate": func(fd int) error { return unix.Fallocate(fd, 0, 0, 1000) },
		"mapped": func(fd int) error {
			page, err := unix.Mmap(fd, 0, 3, unix.PROT_WRITE, unix.MAP_SHARED)
			check(t, err)
			// A fault in Go code could stop the garbage collector, and with it the server in this process.
			// unix.Getrandom would not do, since it uses the vDSO.
			if _, _, errno := unix.Syscall(unix.SYS_GETRANDOM, uintptr(unsafe.Pointer(&page[0])), 3, 0); errno != 0 {
				t.Fatal(errno)
			}
			return errors.Join(unix.Msync(page, unix.MS_SYNC), unix.Munmap(page), unix.Fsync(fd))
		},
	}
	byPath := map[string]func(path string) error{
		"create":   func(path string) error { return makeEmpty(path + ".new") },
		"mkdir":    func(path string) error { return unix.Mkdir(path+".new", 0o777) },
		"symlink":  func(path string) error { return unix.Symlink("x", path+".new") },
		"link":     func(path string) error { return unix.Link(path, path+".new") },
		"rename":   func(path string) error { return unix.Rename(path, path+".new") },
		"unlink":   unix.Unlink,
		"truncate": func(path string) error { return unix.Truncate(path, 0) },
		"chmod":    func(path string) error { return unix.Chmod(path, 0o600) },
		"utimes":   func(path string) error { return unix.Utimes(path, make([]unix.Timeval, 2)) },
		"setxattr": func(path string) error { return unix.Setxattr(path, "user.a", []byte("b"), 0) },
		"O_TRUNC":  func(path string) error { _, err := unix.Open(path, unix.O_WRONLY|unix.O_TRUNC, 0); return err },
	}
	fds := map[string]int{}
	create := func(name string) int { // each in a directory of its own, which may be in any group
		check(t, unix.Mkdir(v+"/"+name, 0o777))
		fd, err := unix.Open(v+"/"+name+"/f", unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o644)
		check(t, err)
		t.Cleanup(func() { _ = unix.Close(fd) })
		_, err = unix.Write(fd, []byte("old"))
		check(t, errors.Join(err, unix.Fsync(fd)))
		return fd
	}
	for name := range onFile {
		fds[name] = create(name)
	}
	for name := range byPath {
		fds[name] = create(name)
	}

	check(t, data.RaiseFences(t.Context(), c.Client(2), []dc.Fence{held.Revocation()}))
	for name, change := range onFile {
		if change(fds[name]) == nil {
			t.Errorf("%s has succeeded", name)
		}
	}
	for name, change := range byPath {
		wantStale(t, name, change(v+"/"+name+"/f"))
	}
	for name := range fds {
		entries, err := os.ReadDir(host + "/" + name)
		if err != nil || len(entries) != 1 {
			t.Errorf("after %s the directory has %v, %v", name, entries, err)
		}
		wantContent(t, host+"/"+name+"/f", "old")
	}
}

func TestAUserCannotRedirectTheSourceThatRootNamed(t *testing.T) {
	const alice = 61001
	n := mountCounted(t, datatest.New(t, 1).Files(1))
	at := func(name string) string { return n.data + "/" + name }
	for _, dir := range []string{"secret/inner", "closed", "home/locked/inner", "home/own", "sticky"} {
		check(t, os.MkdirAll(at(dir), 0o755))
	}
	check(t, errors.Join(os.Chmod(at("secret"), 0o700), os.Chmod(at("home/locked"), 0o700),
		unix.Chmod(at("sticky"), 0o1777), os.Chown(at("home"), alice, alice)))
	for link, target := range map[string]string{
		"home/data": "/dc/data/secret/inner", "home/app": "../closed", "home/fine": "own",
		"sticky/link": "../secret/inner", "secret/link": "inner",
	} {
		check(t, os.Symlink(target, at(link)))
	}
	ctx := dc.WithPrincipal(t.Context(), dc.Principal{Node: 1})
	for source, allowed := range map[string]bool{
		"home/data": false, "home/app/new": false, "home/app/a/b": false, "home/locked/inner": false,
		"sticky/link": false, "secret/inner": true, "secret/link": true, "home/fine": true,
		"secret/new": true, "sticky/a/new": true, "home/a/new": true,
	} {
		_, err := n.files.Files().Volume(ctx, work.Source{Path: source, UID: alice, GID: alice})
		if allowed && err != nil || !allowed && !errors.Is(err, dc.Denied) {
			t.Errorf("%s: got %v, want allowed = %t", source, err, allowed)
		}
	}
	for _, made := range []string{"secret/new", "sticky/a/new", "home/a/new"} {
		if a, err := n.files.Files().Stat(ctx, made); err != nil || a.UID != alice {
			t.Errorf("%s belongs to uid %d, %v", made, a.UID, err)
		}
	}
	if entries, err := os.ReadDir(at("closed")); err != nil || len(entries) > 0 {
		t.Errorf("root's directory has %v, %v", entries, err)
	}
}
