package datafs_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/tests/need"
)

func put(t *testing.T, fd int, s string) {
	t.Helper()
	_, err := unix.Write(fd, []byte(s))
	check(t, err)
}

func setFlags(t *testing.T, fd, flags int) {
	t.Helper()
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags)
	check(t, err)
}

func appendTo(t *testing.T, path, s string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	check(t, err)
	_, err = f.WriteString(s)
	check(t, errors.Join(err, f.Close()))
}

var flagTests = []syscallTest{
	{"O_APPEND set by fcntl", false, func(t *testing.T, a, b string) {
		fd, other := open(t, a+"/f", unix.O_CREAT|unix.O_RDWR, 0o644), open(t, b+"/f", unix.O_WRONLY|unix.O_APPEND, 0)
		setFlags(t, fd, unix.O_APPEND)
		for i := range 3 {
			put(t, fd, fmt.Sprint("a", i))
			put(t, other, fmt.Sprint("b", i))
		}
		check(t, errors.Join(unix.Fsync(fd), unix.Fsync(other)))
		wantContent(t, b+"/f", "a0b0a1b1a2b2")
		if got, want := content(fd), `12 bytes, "a0b0a1b1a2b2"`; got != want {
			t.Errorf("through the descriptor: %s, want %s", got, want)
		}
	}},
	{"O_APPEND cleared by fcntl", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "0123")
		fd := open(t, a+"/f", unix.O_WRONLY|unix.O_APPEND, 0)
		put(t, fd, "45")
		setFlags(t, fd, 0)
		check(t, errors.Join(pwrite(fd, "X", 1), unix.Fsync(fd)))
		wantContent(t, b+"/f", "0X2345")
	}},
	{"appends follow what another node has closed", false, func(t *testing.T, a, b string) {
		fd, plain := open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644), open(t, a+"/f", unix.O_WRONLY, 0)
		put(t, fd, "aa")
		appendTo(t, b+"/f", "bb")
		put(t, fd, "cc")
		if at, err := unix.Seek(fd, 0, io.SeekCurrent); at != 6 {
			t.Errorf("the offset is %d, %v, want 6", at, err)
		}
		appendTo(t, b+"/f", "dd")
		_, err := unix.Pwritev2(plain, [][]byte{[]byte("ee")}, 0, unix.RWF_APPEND|unix.RWF_SYNC)
		check(t, err)
		wantContent(t, b+"/f", "aabbccddee")
	}},
}

func setCapabilities(t *testing.T, path string) {
	t.Helper()
	c := append(binary.LittleEndian.AppendUint32(nil, 0x02000000), make([]byte, 16)...)
	check(t, unix.Setxattr(path, "security.capability", c, 0))
}

func wantCapabilities(t *testing.T, path string, want bool) {
	t.Helper()
	if _, err := unix.Getxattr(path, "security.capability", make([]byte, 64)); (err == nil) != want {
		t.Errorf("capabilities of %s: %v, want them to be there: %v", path, err, want)
	}
}

// contentChanges are shell commands that change the file f.
var contentChanges = []string{
	"echo y >> f", "echo y 1<> f", ": > f", "truncate -s 1 f", "fallocate -l 64k f", "fallocate -p -l 1 f",
	"dd if=/dev/zero of=f bs=4k count=1 oflag=direct conv=notrunc status=none",
	`python3 -c 'import os; os.copy_file_range(os.open("big", 0), os.open("f", 1), 50000)'`,
}

var privilegeTests = []syscallTest{
	{"every change of content drops privileges", true, func(t *testing.T, a, b string) {
		write(t, a+"/big", pattern(50_000))
		for _, command := range contentChanges {
			for _, who := range []struct {
				wrapper string
				mode    uint32
			}{
				{"env", 0o6777},
				{"setpriv --bounding-set=-fsetid", 0o777},
				{"setpriv --reuid=1001 --regid=1001 --clear-groups", 0o777},
			} {
				write(t, b+"/f", "content")
				check(t, unix.Chmod(b+"/f", 0o6777))
				setCapabilities(t, b+"/f")
				script := "cd " + a + " && " + who.wrapper + ` sh -c "$0"`
				if out, err := exec.Command("sh", "-c", script, command).CombinedOutput(); err != nil {
					t.Fatalf("%s %s: %v: %s", who.wrapper, command, err, out)
				}
				wantCapabilities(t, b+"/f", false)
				if wantMode(t, b+"/f", who.mode); t.Failed() {
					t.Fatalf("after %s %s", who.wrapper, command)
				}
			}
		}
	}},
	{"privileges go with the write and not with its publication", true, func(t *testing.T, a, b string) {
		for _, giver := range []string{a, b} {
			fd := open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o777)
			give := func() {
				check(t, unix.Chmod(giver+"/f", 0o4777))
				setCapabilities(t, giver+"/f")
			}
			userWrites := func() { check(t, asUser(1001, nil, func() error { return pwrite(fd, "x", 0) })) }
			userWrites()
			give()
			check(t, unix.Fsync(fd))
			wantCapabilities(t, b+"/f", true)
			wantMode(t, b+"/f", 0o4777)
			userWrites()
			put(t, fd, "and root")
			wantCapabilities(t, b+"/f", false)
			wantMode(t, b+"/f", 0o777)
		}
	}},
}

func wantWhiteout(t *testing.T, path string) {
	t.Helper()
	if st := stat(t, path); st.Mode != unix.S_IFCHR || st.Rdev != 0 || st.Nlink != 1 {
		t.Errorf("%s has mode %o, device %d and %d links, want a whiteout", path, st.Mode, st.Rdev, st.Nlink)
	}
}

func renameWith(from, to string, flags uint) error {
	return unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, flags)
}

var whiteoutTests = []syscallTest{
	{"rename leaves a whiteout", false, func(t *testing.T, a, b string) {
		check(t, os.MkdirAll(a+"/d/sub", 0o755))
		write(t, a+"/x", "x")
		write(t, a+"/d/y", "y")
		wantErr(t, renameWith(a+"/x", a+"/d/y", unix.RENAME_WHITEOUT|unix.RENAME_NOREPLACE), unix.EEXIST)
		check(t, renameWith(a+"/x", a+"/d/y", unix.RENAME_WHITEOUT))
		check(t, renameWith(a+"/d/sub", a+"/sub", unix.RENAME_WHITEOUT|unix.RENAME_NOREPLACE))
		for _, dir := range []string{a, b} {
			wantWhiteout(t, dir+"/x")
			wantWhiteout(t, dir+"/d/sub")
			wantContent(t, dir+"/d/y", "x")
			if got := list(t, dir); !slices.Equal(got, []string{"d", "sub", "x"}) {
				t.Errorf("%s lists %v", dir, got)
			}
		}
	}},
	{"any user makes a whiteout", true, func(t *testing.T, a, b string) {
		check(t, os.Chmod(a, 0o777))
		check(t, asUser(1001, nil, func() error { return unix.Mknod(a+"/w", unix.S_IFCHR, 0) }))
		wantWhiteout(t, b+"/w")
	}},
	{"the upper directory of an overlay", true, func(t *testing.T, a, b string) {
		need.Program(t, "unshare")
		if exec.Command("unshare", "-m", "grep", "-qw", "overlay", "/proc/filesystems").Run() != nil {
			t.Skip("no overlayfs here")
		}
		const script = `set -e; cd "$1"; mkdir -p low/dir/in merged "$0/upper" "$0/work"
for f in moved changed removed dir/in/f; do echo $f > low/$f; done
mount -t overlay overlay -o "lowerdir=low,upperdir=$0/upper,workdir=$0/work" merged; cd merged
mv moved here; echo more >> changed; rm removed; rm -r dir; mkdir dir; find . | sort | xargs`
		out, err := exec.Command("unshare", "-m", "sh", "-c", script, a, t.TempDir()).CombinedOutput()
		if err != nil || string(out) != ". ./changed ./dir ./here\n" {
			t.Fatalf("%v: %s", err, out)
		}
		wantWhiteout(t, b+"/upper/moved")
		wantContent(t, b+"/upper/changed", "changed\nmore\n")
		_, err = unix.Getxattr(b+"/upper/dir", "trusted.overlay.opaque", make([]byte, 8))
		check(t, err)
	}},
}

var timeTests = []syscallTest{
	{"times are kept or clamped", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "")
		earliest, latest := unix.Timespec{Sec: -9223372036}, unix.Timespec{Sec: 9223372036}
		for given, want := range map[unix.Timespec]unix.Timespec{
			{Sec: -1, Nsec: 250}:               {Sec: -1, Nsec: 250},
			{Sec: -9223372036, Nsec: 1}:        {Sec: -9223372036, Nsec: 1},
			{Sec: 9223372035, Nsec: 999999999}: {Sec: 9223372035, Nsec: 999999999},
			{Sec: 9223372036, Nsec: 999999999}: latest,
			{Sec: 1 << 40}:                     latest,
			{Sec: 1<<63 - 1}:                   latest,
			{Sec: -9223372037, Nsec: 5}:        earliest,
			{Sec: -1 << 63}:                    earliest,
		} {
			check(t, unix.UtimesNano(a+"/f", []unix.Timespec{given, given}))
			if st := stat(t, b+"/f"); st.Atim != want || st.Mtim != want {
				t.Errorf("%v became %v and %v, want %v", given, st.Atim, st.Mtim, want)
			}
		}
	}},
	{"a write replaces a time in the future", false, func(t *testing.T, a, _ string) {
		fd := open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
		check(t, unix.UtimesNano(a+"/f", []unix.Timespec{{Sec: 1 << 33}, {Sec: 1 << 33}}))
		put(t, fd, "x")
		if st := stat(t, a+"/f"); st.Mtim != st.Ctim {
			t.Errorf("mtime %v, want %v", st.Mtim, st.Ctim)
		}
	}},
}

// A dirent is a name, and the position that comes after it.
type dirent struct {
	name string
	next int64
}

// direntsFrom lists a directory from a position to its end, through a buffer of some size.
func direntsFrom(t *testing.T, fd int, position int64, size int) (all []dirent) {
	t.Helper()
	_, err := unix.Seek(fd, position, io.SeekStart)
	check(t, err)
	for buf := make([]byte, size); ; {
		n, err := unix.Getdents(fd, buf)
		if check(t, err); n == 0 {
			return all
		}
		for rest := buf[:n]; len(rest) > 0; rest = rest[binary.NativeEndian.Uint16(rest[16:]):] {
			all = append(all, dirent{unix.ByteSliceToString(rest[19:]), int64(binary.NativeEndian.Uint64(rest[8:]))})
		}
	}
}

var positionTests = []syscallTest{
	{"positions in a directory outlast removal and creation", false, func(t *testing.T, a, b string) {
		const files = 600 // more than a page
		name := func(i int) string { return fmt.Sprintf("%04d", i) }
		write(t, b+"/"+name(0), "")
		for i := 1; i < files; i++ {
			check(t, os.Link(b+"/"+name(0), b+"/"+name(i)))
		}
		fd := open(t, a, unix.O_RDONLY, 0)
		first := direntsFrom(t, fd, 0, 4096)
		if len(first) != files+2 {
			t.Fatalf("%d entries, want %d", len(first), files+2)
		}
		before := func(i int) int64 { return first[i+1].next }
		if got := direntsFrom(t, open(t, a, unix.O_RDONLY, 0), before(550), 4096); !slices.Equal(got, first[552:]) {
			t.Errorf("another descriptor goes on with %v", got)
		}
		for _, i := range []int{1, 2, 3, 511, 520} {
			check(t, os.Remove(b+"/"+name(i)))
		}
		write(t, b+"/0", "")
		write(t, b+"/"+name(9)+"x", "")
		for range 2 { // also after a rewind
			for at, want := range map[int]int{0: 0, 2: 4, 10: 10, 511: 512, 512: 512, 520: 521, 599: 599} {
				got := direntsFrom(t, fd, before(at), 512)
				if got[0].name != name(want) || got[len(got)-1].name != name(files-1) {
					t.Errorf("the position of %d lists %s to %s, want %d on", at, got[0].name, got[len(got)-1].name, want)
				}
			}
			if got := direntsFrom(t, fd, before(files), 512); len(got) > 0 {
				t.Errorf("after the end: %v", got)
			}
			if got := direntsFrom(t, fd, 0, 64); len(got) != files+2-5+2 {
				t.Errorf("%d entries after a rewind, want %d", len(got), files+2-5+2)
			}
		}
	}},
}

var lockOrderTests = []syscallTest{
	{"F_GETLK reports the lowest conflict", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "")
		one, two := open(t, a+"/f", unix.O_RDWR, 0), open(t, a+"/f", unix.O_RDWR, 0)
		wantLowest := func(dir string, kind int16, from, want int64) {
			t.Helper()
			l := unix.Flock_t{Type: kind, Start: from}
			check(t, unix.FcntlFlock(uintptr(open(t, dir+"/f", unix.O_RDWR, 0)), unix.F_OFD_GETLK, &l))
			if l.Type == unix.F_UNLCK || l.Start != want {
				t.Errorf("from %d on: %+v, want the lock at %d", from, l, want)
			}
		}
		for range 10 { // so that the node takes the file's locks without asking
			check(t, lockRange(one, unix.F_OFD_SETLK, unix.F_WRLCK, 0, 1))
			check(t, lockRange(one, unix.F_OFD_SETLK, unix.F_UNLCK, 0, 1))
		}
		check(t, lockRange(one, unix.F_OFD_SETLK, unix.F_WRLCK, 70, 5))
		check(t, lockRange(two, unix.F_OFD_SETLK, unix.F_WRLCK, 50, 5))
		check(t, lockRange(one, unix.F_OFD_SETLK, unix.F_RDLCK, 30, 5))
		wantLowest(a, unix.F_WRLCK, 0, 30)
		wantLowest(b, unix.F_RDLCK, 0, 50)
		check(t, lockRange(open(t, b+"/f", unix.O_RDWR, 0), unix.F_OFD_SETLK, unix.F_WRLCK, 10, 5))
		wantLowest(a, unix.F_WRLCK, 0, 10)
		wantLowest(b, unix.F_WRLCK, 20, 30)
	}},
}

var movedTests = []syscallTest{
	{"the path of an open directory follows a rename", false, func(t *testing.T, a, b string) {
		check(t, errors.Join(os.MkdirAll(b+"/old/sub", 0o755), os.MkdirAll(b+"/far/other", 0o755)))
		sub, other := open(t, a+"/old/sub", unix.O_PATH, 0), open(t, a+"/far/other", unix.O_PATH, 0)
		wantPath := func(fd int, want string) { // it is found as getcwd(3) finds its own
			t.Helper()
			eventually(t, func() error {
				if got, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd)); got != want {
					return fmt.Errorf("the path is %q, %v, want %q", got, err, want)
				}
				return nil
			})
		}
		check(t, os.Rename(b+"/old", b+"/far/new"))
		wantPath(sub, a+"/far/new/sub")
		check(t, renameWith(b+"/far/new", b+"/far/other", unix.RENAME_EXCHANGE))
		wantPath(sub, a+"/far/other/sub")
		wantPath(other, a+"/far/new")
	}},
}
