package main

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	smallFiles = 400
	largeMiB   = 256
	sightings  = 200
	warmFor    = 300 * time.Millisecond
)

func put(path string, content []byte, sync bool) error {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_TRUNC|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return err
	}
	if _, err = unix.Write(fd, content); err == nil && sync {
		if err = unix.Fsync(fd); err == unix.ENOSYS {
			err = nil
		}
	}
	return errors.Join(err, unix.Close(fd))
}

func get(path string) ([]byte, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	b := make([]byte, 4096)
	n, err := unix.Read(fd, b)
	return b[:max(n, 0)], errors.Join(err, unix.Close(fd))
}

// small: files of 4 KiB, each thread in a directory of its own. Cold is the first sight of them by the other client.
func (t *attempt) small(threads int) error {
	page := []byte(rand.Text() + strings.Repeat(".", 4096))[:4096]
	stat := func(p string) error { return unix.Stat(p, new(unix.Stat_t)) }
	read := func(p string) error { _, err := get(p); return err }
	for n := range threads {
		if err := os.Mkdir(fmt.Sprint(t.here, "/", n), 0o755); err != nil {
			return err
		}
	}
	for _, s := range []struct {
		what, dir string
		from, to  int
		least     time.Duration
		op        func(path string) error
	}{
		{"create, write 4 KiB, close", t.here, 0, smallFiles, 0, func(p string) error { return put(p, page, false) }},
		{"the same with fsync", t.here, smallFiles, smallFiles * 5 / 4, 0, func(p string) error { return put(p, page, true) }},
		{"stat, the first 300 ms", t.here, 0, smallFiles, warmFor, stat},
		{"stat, warm", t.here, 0, smallFiles, 4 * warmFor, stat},
		{"open, read, close, warm", t.here, 0, smallFiles, warmFor, read},
		{"stat, cold", t.there, 0, smallFiles / 2, 0, stat},
		{"open, read, close, cold", t.there, smallFiles / 2, smallFiles, 0, read},
		{"rename", t.here, 0, smallFiles / 2, 0, func(p string) error { return unix.Rename(p, p+".new") }},
		{"unlink", t.here, smallFiles / 2, smallFiles, 0, unix.Unlink},
		{"mkdir", t.here, 0, smallFiles / 2, 0, func(p string) error { return unix.Mkdir(p+".dir", 0o755) }},
	} {
		var group errgroup.Group
		done, start := make([]int, threads), time.Now()
		for n := range threads {
			group.Go(func() error {
				for again := true; again; again = time.Since(start) < s.least {
					for i := s.from + n; i < s.to; i += threads {
						if err := s.op(fmt.Sprint(s.dir, "/", n, "/", i)); err != nil {
							return fmt.Errorf("%s: %w", s.what, err)
						}
						done[n]++
					}
				}
				return nil
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
		took, sum := time.Since(start), 0
		for _, n := range done {
			sum += n
		}
		t.note(fmt.Sprintf("%s, %d at a time, /s", s.what, threads), float64(sum)/took.Seconds())
	}
	return nil
}

// large: one file in pieces of 1 MiB. The first reading is the other client's; the servers have it in memory, as the disk has.
func (t *attempt) large() error {
	defer os.Remove(t.here + "/f")
	took, err := writeLarge(t.here+"/f", largeMiB)
	if err != nil {
		return err
	}
	t.note("write 256 MiB, fsync, MiB/s", largeMiB/took.Seconds())
	piece := make([]byte, 1<<20)
	for _, line := range []string{"read it, cold, MiB/s", "read it again, MiB/s"} {
		start := time.Now()
		f, err := os.Open(t.there + "/f")
		if err != nil {
			return err
		}
		for i := 0; i < largeMiB && err == nil; i++ {
			_, err = io.ReadFull(f, piece)
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		t.note(line, largeMiB/time.Since(start).Seconds())
	}
	return nil
}

// visible: from the return of close, or rename, until the other client, which has read the file before, has read what is in it now.
func (t *attempt) visible() error {
	for _, how := range []string{"close", "rename"} {
		var each []time.Duration
		stale := 0
		for i, start := 0, time.Now(); i < sightings && time.Since(start) < 3*time.Second; i++ {
			content, name := fmt.Appendf(nil, "%s %04d", how, i), map[string]string{"close": "/f", "rename": "/new"}[how]
			err := put(t.here+name, content, false)
			if how == "rename" && err == nil {
				err = unix.Rename(t.here+name, t.here+"/f")
			}
			if err != nil {
				return err
			}
			returned := time.Now()
			for try := 0; ; try++ {
				if got, _ := get(t.there + "/f"); bytes.Equal(got, content) {
					stale += min(try, 1)
					break
				}
				if time.Since(returned) > 10*time.Second {
					return fmt.Errorf("a %s is not seen by the other client in 10 s", how)
				}
			}
			each = append(each, time.Since(returned))
		}
		t.note("seen elsewhere after "+how+", p99, ms", middle(each, 0.99).Seconds()*1000)
		t.note("  first readings after "+how+" that are old, %", 100*float64(stale)/float64(len(each)))
	}
	return nil
}

// sh runs a script in the attempt's directory, and notes its time unless line is empty. $T is a directory on the disk.
func (t *attempt) sh(line, script string) error {
	cmd := exec.CommandContext(t.ctx, "bash", "-euc", script)
	cmd.Dir, cmd.Env = t.here, append(os.Environ(), "T="+t.tmp, "HOME="+t.tmp)
	start := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	if line != "" {
		t.note(line+", ms", time.Since(start).Seconds()*1000)
	}
	return nil
}

const crypto = `[ -e $T/crypto.tar ] || tar -C "$(go env GOROOT)/src" -cf $T/crypto.tar crypto`

func (t *attempt) tar() error {
	return errors.Join(t.sh("", crypto), t.sh("untar of Go's src/crypto", `tar xf $T/crypto.tar`),
		t.sh("  fsync of the directory after it", `sync .`), t.sh("rm -rf of it", `rm -rf crypto`))
}

const (
	cryptoRepository = crypto + `; [ -e $T/crypto ] || (cd $T; tar xf crypto.tar; cd crypto; git init -q; git add .
		git -c user.name=a -c user.email=a@b commit -qm a; git gc -q)`
	cloneCrypto = `git clone -q --no-local $T/crypto c`
)

func (t *attempt) git() error {
	return errors.Join(t.sh("", cryptoRepository), t.sh("git clone of it", cloneCrypto))
}

// build compiles a program and the part of the standard library that it needs, with cache and temporary files on the filesystem.
func (t *attempt) build() error {
	return t.sh("go build with an empty cache", `mkdir tmp; echo 'package main; import "fmt"; func main() { fmt.Println() }' >main.go; GOFLAGS= GOCACHE=$PWD/cache GOTMPDIR=$PWD/tmp go build main.go`)
}
