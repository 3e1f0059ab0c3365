package mapreduce

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
)

// stateDirVariable has the inode number and the path of the temporary directory of `dcctl map`.
const stateDirVariable = "DC_STATE_DIR"

// A heldDir is a private directory that a task uses through a descriptor. Its parent may be another user's, who could
// put links to any of the job's files in its place.
type heldDir struct {
	name string // begins with /dc
	file *os.File
}

func (d heldDir) path() string { return fmt.Sprintf("/proc/self/fd/%d/", d.file.Fd()) }

// local converts a path that begins with /dc.
func (j *Job) local(name string) string {
	for _, d := range slices.Backward(j.held) {
		if rest, ok := strings.CutPrefix(name, d.name+"/"); ok {
			return d.path() + rest
		}
	}
	return j.Root + strings.TrimPrefix(name, "/dc")
}

func (j *Job) holdStateDir() error {
	ino, name, found := strings.Cut(os.Getenv(stateDirVariable), " ")
	if !found {
		return nil
	}
	return j.hold(name, func(st *syscall.Stat_t) bool { return fmt.Sprint(st.Ino) == ino })
}

// holdScratch looks at the owner only for root, since nobody else can open another user's private directory.
func (j *Job) holdScratch() error {
	return j.hold(j.Scratch, func(st *syscall.Stat_t) bool {
		return st.Mode&0o077 == 0 && (os.Geteuid() != 0 || st.Uid == 0)
	})
}

func (j *Job) hold(name string, isOwn func(*syscall.Stat_t) bool) error {
	replaced := permanentf("the temporary directory %s has been replaced", name)
	f, err := os.OpenFile(j.local(name), syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if errors.Is(err, syscall.ENOTDIR) {
		return replaced
	} else if err != nil {
		return err
	}
	j.held = append(j.held, heldDir{name, f})
	info, err := f.Stat()
	if err == nil && !isOwn(info.Sys().(*syscall.Stat_t)) {
		return replaced
	}
	return err
}

// withNames puts the names of the held directories into a message.
func (j *Job) withNames(text string) string {
	for _, d := range j.held {
		text = strings.ReplaceAll(text, d.path(), d.name+"/")
	}
	return text
}

func (j *Job) release() {
	for _, d := range j.held {
		d.file.Close()
	}
	j.held = nil
}
