package datafs_test

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// closeDuplicate publishes as close(2) does, and leaves fd open.
func closeDuplicate(fd int) error {
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(dup)
}

// unpublished is an observer that writes before the change and publishes after it.
func unpublished(flags int, publish func(fd int) error) func(*testing.T, string) func() string {
	return func(t *testing.T, dir string) func() string {
		fd, written := open(t, dir+"/f", unix.O_RDWR|flags, 0), false
		return func() string {
			if !written {
				written = true
				check(t, pwrite(fd, "earlier!", 0))
				return ""
			}
			check(t, publish(fd))
			var st unix.Stat_t
			err := unix.Fstat(fd, &st)
			return fmt.Sprintln(statText(&st, err), content(fd))
		}
	}
}

// storesAround is an observer that maps the file, and stores at some offsets before the change and at others after it.
func storesAround(before, after string) func(*testing.T, string) func() string {
	return func(t *testing.T, dir string) func() string {
		fd, ask, stored := open(t, dir+"/f", unix.O_RDONLY, 0), child(t, storePath+"="+dir+"/f"), false
		return func() string {
			if !stored {
				stored = true
				return ask(before)
			}
			return ask(after+" sync") + content(fd) + "\n"
		}
	}
}

const storePath = "DATAFS_TEST_STORE"

// storeInFile maps a file. For each line of its input it prints the first two bytes, stores an S at each offset that
// the line names, and calls msync(2) if the line says "sync". It makes no other system call on the file.
func storeInFile(path string) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		panic(err)
	}
	size, _ := unix.Seek(fd, 0, unix.SEEK_END)
	m, err := unix.Mmap(fd, 0, max(int(size), 4096), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		panic(err)
	}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		seen := string(m[:2])
		for _, word := range strings.Fields(in.Text()) {
			if at, notNumber := strconv.Atoi(word); notNumber == nil {
				m[at] = 'S'
			} else if word == "load" {
				seen = fmt.Sprint(bytes.Count(m, []byte("S")))
			} else {
				err = unix.Msync(m, unix.MS_SYNC)
			}
		}
		fmt.Printf("%q, %v\n", seen, err)
	}
}
