package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// quietAfter is the age from which files count as ones that nobody changes.
	quietAfter = 3 * time.Second
	// pause is how long a person takes between two commands.
	pause = 1500 * time.Millisecond
)

// sourceRepository makes a repository of the directories $SOURCES of Go's source.
const sourceRepository = `[ -e $T/source ] || (mkdir $T/source; cd $T/source
	tar -C "$(go env GOROOT)/src" -c $SOURCES | tar x; chmod -R u+w .; git init -q; git add .
	git -c user.name=a -c user.email=a@b commit -qm a; git gc -q)`

// tree: the other client uses a source tree that nobody changes. Each step runs unmeasured, and again after a pause.
func (t *attempt) tree() error {
	// The status reads again what is as new as the index, and writes a new one.
	err := t.sh("", "SOURCES='"+strings.Join(t.sources, " ")+"'; "+sourceRepository+`
		git clone -q --no-local $T/source c; sleep 1; git -C c status; touch stamp; sync -f .`)
	if err != nil {
		return err
	}
	time.Sleep(quietAfter)
	top := t.there + "/c"
	var dirs, files []string
	for _, name := range t.sources {
		dirs = append(dirs, filepath.Join(top, name))
		err = errors.Join(err, filepath.WalkDir(dirs[len(dirs)-1], func(path string, e fs.DirEntry, err error) error {
			if err == nil && !e.IsDir() {
				files = append(files, path)
			}
			return err
		}))
	}
	if err != nil {
		return err
	}
	for _, step := range []struct {
		line string
		run  func() error
	}{
		{fmt.Sprintf("stat of each of %d files", len(files)), func() error { return statAll(files) }},
		{"git status", t.program("git", "-C", top, "status")},
		{"find -newer", t.program("find", append(dirs, "-newer", t.there+"/stamp")...)},
		{"grep -r", t.program("grep", append([]string{"-r", "^package "}, dirs...)...)},
	} {
		// Twice, since the kernel keeps the pages of a small file only from its second scan on.
		if err := errors.Join(step.run(), step.run(), sleep(t.ctx, pause)); err != nil {
			return err
		}
		start := time.Now()
		if err := step.run(); err != nil {
			return err
		}
		t.note(step.line+" after a pause, ms", time.Since(start).Seconds()*1000)
	}
	return nil
}

func statAll(paths []string) error {
	for _, path := range paths {
		if err := unix.Stat(path, new(unix.Stat_t)); err != nil {
			return fmt.Errorf("stat %s: %w", path, err)
		}
	}
	return nil
}

// program returns a step that runs one without a shell, whose start would count.
func (t *attempt) program(name string, args ...string) func() error {
	return func() error {
		cmd := exec.CommandContext(t.ctx, name, args...)
		cmd.Dir, cmd.Env = "/", append(os.Environ(), "HOME="+t.tmp)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %.500s", name, err, out)
		}
		return nil
	}
}
