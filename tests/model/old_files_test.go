package model

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
)

// oldFileCount is so large that each file rests for some seconds between two changes, and so gets long entries.
const oldFileCount = 32

// An oldFile is what stat shows of a name. The zero value is an absent one.
type oldFile struct {
	mode uint32
	size int64
}

// oldFiles are the files of one client, which changes them in turn and looks at all of them on any node. After a
// failed change it goes on with a new name.
type oldFiles struct {
	dir     string
	names   [oldFileCount]string // "": a new one is due
	model   [oldFileCount]oldFile
	changes int
}

func startOldFiles(w *world) workload {
	var all []*oldFiles
	for i := range 2 { // one of them also uses the node of a fault
		o := &oldFiles{dir: fmt.Sprint("/data/old/", i)}
		w.prepare(o.dir[1:])
		w.spawn("old files", 100*time.Millisecond, o.step)
		all = append(all, o)
	}
	return workload{check: func() {
		for _, o := range all {
			for node := 1; node <= daemons.Nodes; node++ {
				w.await("old files", func() error { return o.compare(w.mount(node)) })
			}
		}
	}}
}

func statOld(dir int, path string, flags int) (oldFile, error) {
	var st unix.Stat_t
	err := unix.Fstatat(dir, path, &st, flags)
	if errors.Is(err, unix.ENOENT) {
		return oldFile{}, nil
	}
	return oldFile{st.Mode & 0o777, st.Size}, os.NewSyscallError("stat "+path, err)
}

func (o *oldFiles) compare(mount string) error {
	for i, name := range o.names {
		if name == "" {
			continue
		}
		if got, err := statOld(unix.AT_FDCWD, mount+name, 0); err != nil {
			return err
		} else if got != o.model[i] {
			return fmt.Errorf("%s is %+v, want %+v", mount+name, got, o.model[i])
		}
	}
	return nil
}

func (o *oldFiles) step(c *client) error {
	node := c.node()
	if err := o.compare(c.mount(node)); err != nil {
		return fmt.Errorf("on n%d: %w", node, err)
	}
	o.changes++
	i := o.changes % oldFileCount
	if o.names[i] == "" {
		o.names[i], o.model[i] = fmt.Sprint(o.dir, "/", o.changes), oldFile{}
	}
	name := o.names[i]
	held, err := unix.Open(c.mount(node)+name, unix.O_PATH|unix.O_CLOEXEC, 0) // its fstat passes no directory
	if err == nil {
		defer unix.Close(held)
	}
	inPlace, err := o.change(c, i)
	if err != nil {
		o.names[i] = ""
		return err
	}
	if !inPlace || held < 0 {
		return nil
	}
	got, err := statOld(held, "", unix.AT_EMPTY_PATH)
	if err == nil && got != o.model[i] {
		err = fmt.Errorf("a descriptor of %s on n%d shows %+v, want %+v", name, node, got, o.model[i])
	}
	return err
}

// change changes a file and its model, and tells whether the name still has the same inode.
func (o *oldFiles) change(c *client, i int) (inPlace bool, err error) {
	node, f, how := c.healthyNode(), &o.model[i], pick(c.random, "chmod", "truncate", "replace", "rename", "remove")
	path, size := c.mount(node)+o.names[i], int64(1+o.changes%1000)
	if *f == (oldFile{}) {
		how = "replace"
	}
	switch how {
	case "chmod":
		f.mode ^= 0o040
		inPlace, err = true, os.Chmod(path, os.FileMode(f.mode))
	case "truncate":
		f.size = size
		inPlace, err = true, os.Truncate(path, size)
	case "replace":
		next := fmt.Sprint(path, ".", o.changes)
		if err = writeFile(next, os.O_CREATE|os.O_SYNC, strings.Repeat("x", int(size))); err == nil {
			*f, err = oldFile{0o604, size}, os.Chmod(next, 0o604)
		}
		if err == nil {
			err = os.Rename(next, path)
		}
	case "rename":
		*f, err = oldFile{}, os.Rename(path, fmt.Sprint(c.mount(node), o.dir, "/renamed-", o.changes))
	case "remove":
		*f, err = oldFile{}, os.Remove(path)
	}
	c.note(c.subject, "n%d: %s %s, giving %+v: %v", node, how, o.names[i], *f, err)
	return inPlace, err
}
