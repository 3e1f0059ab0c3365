package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Both are multiplied by -scale.
const (
	warmFiles = 500
	warmMiB   = 64
)

// A warmLoad runs in a process of its own, and prints a line with a tab and a rate for each of its figures.
type warmLoad struct {
	name    string
	prepare string // a script for attempt.sh, before the first round
	run     func(r warmRound) error
}

var warmLoads = []warmLoad{
	{"sequential", "", warmRound.sequential},
	{"small", "", warmRound.small},
	// The first status reads again what is as new as the index.
	{"git", cryptoRepository + "; " + cloneCrypto + "; sleep 1; git -C c status", func(r warmRound) error {
		return r.program("git status", "git", "-C", "c", "status")
	}},
	// This imports some 300 modules of pip, the one package that every venv has.
	{"import", "[ -e $T/venv ] || python3 -m venv $T/venv; cp -a $T/venv .", func(r warmRound) error {
		return r.program("import pip", "venv/bin/python", "-I", "-c", "import pip._internal.commands.install")
	}},
}

// A warmRound runs in its working directory.
type warmRound struct {
	time  time.Duration // of each figure
	scale int
}

// runWarmLoad takes the arguments that runWarm gives.
func runWarmLoad(name string, args []string) error {
	i := slices.IndexFunc(warmLoads, func(l warmLoad) bool { return l.name == name })
	if i < 0 || len(args) != 3 {
		return fmt.Errorf("%s is for this program's own use", warmLoadVariable)
	}
	each, badTime := time.ParseDuration(args[1])
	scale, badScale := strconv.Atoi(args[2])
	if err := errors.Join(badTime, badScale, os.Chdir(args[0])); err != nil {
		return err
	}
	return warmLoads[i].run(warmRound{each, scale})
}

// rate repeats step, which counts as so many units, at least once and for at least a time.
func (warmRound) rate(line string, least time.Duration, units int, step func() error) error {
	done, start := 0, time.Now()
	for ; done == 0 || time.Since(start) < least; done += units {
		if err := step(); err != nil {
			return fmt.Errorf("%s: %w", line, err)
		}
	}
	fmt.Printf("%s\t%f\n", line, float64(done)/time.Since(start).Seconds())
	return nil
}

// sequential opens a file that it has just written, and reads it in pieces of 1 MiB and of 16 KiB.
func (r warmRound) sequential() error {
	size, piece := warmMiB*r.scale, make([]byte, 1<<20)
	_, _ = rand.Read(piece)
	f, err := os.Create("f")
	if err != nil {
		return err
	}
	defer os.Remove("f")
	for i := 0; i < size && err == nil; i++ {
		_, err = f.Write(piece)
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	read := func(piece []byte) func() error {
		return func() error {
			f, err := os.Open("f")
			for err == nil {
				_, err = f.Read(piece)
			}
			if err == io.EOF {
				return f.Close()
			}
			return err
		}
	}
	return errors.Join(r.rate("first read, MiB/s", 0, size, read(piece)),
		r.rate("second read, MiB/s", 0, size, read(piece)),
		r.rate("later reads, MiB/s", r.time, size, read(piece)),
		r.rate("later reads of 16 KiB, MiB/s", r.time, size, read(piece[:16<<10])))
}

// small uses files of 4 KiB that it has just created.
func (r warmRound) small() error {
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(here, "")
	paths := make([]string, warmFiles*r.scale)
	for i := 0; i < len(paths) && err == nil; i++ {
		paths[i] = fmt.Sprint(dir, "/", i)
		err = put(paths[i], make([]byte, 4096), false)
	}
	if err != nil {
		return err
	}
	onAll := func(op func(path string) error) func() error {
		return func() error {
			for _, path := range paths {
				if err := op(path); err != nil {
					return err
				}
			}
			return nil
		}
	}
	stat := onAll(func(path string) error { return unix.Stat(path, new(unix.Stat_t)) })
	read := onAll(func(path string) error { _, err := get(path); return err })
	return errors.Join(r.rate("first stat, /s", 0, len(paths), stat), r.rate("stat, /s", r.time, len(paths), stat),
		r.rate("open, read and close, /s", r.time, len(paths), read))
}

// program runs a command that only reads: once unmeasured, then after a pause as a person would, and then in a loop.
func (r warmRound) program(line string, command ...string) error {
	step := func() error {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	if err := step(); err != nil {
		return err
	}
	time.Sleep(time.Second)
	return errors.Join(r.rate(line+" after a pause, /s", 0, 1, step), r.rate(line+" repeated, /s", r.time, 1, step))
}
