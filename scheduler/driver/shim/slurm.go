package shim

import (
	"errors"
	"maps"
	"os"
	"path"
	"time"

	"golang.org/x/sys/unix"
)

// The directory with dcctl and Slurm's commands, in a task with Brief.Slurm.
const (
	SlurmPath = "/run/dc/bin" // in a sandbox
	SlurmDir  = ".bin"        // in WorkDir, without one
)

// SlurmCommands are the links to dc-slurm in that directory, or to dcctl on a host without it.
var SlurmCommands = []string{"sacct", "sacctmgr", "salloc", "sbatch", "scancel", "scontrol", "sinfo", "squeue", "srun"}

// Slurm is what a task of sbatch gets.
type Slurm struct {
	Dcctl     string // on the host; "" if it has none
	DcSlurm   string `json:",omitempty"` // likewise
	TreeAlias string // a second path of TreePath in a sandbox

	// WarnAfter, unless it is 0, is the running time after which WarnCommand runs in the task. Without a command, the
	// first process gets WarnSignal.
	WarnAfter   time.Duration
	WarnSignal  int
	WarnCommand []string
}

// linkSlurm makes the directory of Slurm's commands. A sandbox gets the programs themselves as mounts.
func (b *Brief) linkSlurm(dir string) error {
	err, target := os.Mkdir(dir, 0o755), "dcctl"
	if b.Slurm.DcSlurm != "" {
		target = "dc-slurm"
	}
	for _, name := range SlurmCommands {
		err = errors.Join(err, os.Symlink(target, dir+"/"+name))
	}
	if !b.Sandbox {
		for name, program := range b.Slurm.programs() {
			err = errors.Join(err, os.Symlink(program, dir+"/"+name))
		}
	}
	return err
}

// programs returns the host's programs, by their names in that directory.
func (s *Slurm) programs() map[string]string {
	all := map[string]string{"dcctl": s.Dcctl, "dc-slurm": s.DcSlurm}
	maps.DeleteFunc(all, func(_, program string) bool { return program == "" })
	return all
}

// linkTree makes the alias of the tree where that lies in a temporary directory. It is a symbolic link and no mount,
// because scripts clean up with rm -rf /tmp/*.
func (s *shim) linkTree(point string) error {
	s.treeLink = point
	err := os.MkdirAll(root+path.Dir(point), workMode)
	for dir := path.Dir(point); err == nil && len(dir) > len(s.tempOf(point)); dir = path.Dir(dir) {
		err = s.give(root + dir)
	}
	return errors.Join(err, os.Symlink(TreePath, root+point))
}

// tempIsPristine tells whether a temporary directory has nothing but what linkTree has made.
func (s *shim) tempIsPristine(temp string) bool {
	if !within(s.treeLink, temp) {
		return holds(temp, s.tempModeOf(temp), 0)
	}
	for dir := path.Dir(s.treeLink); dir != temp; dir = path.Dir(dir) {
		if !holds(dir, workMode, 1) {
			return false
		}
	}
	target, _ := os.Readlink(s.treeLink)
	return target == TreePath && holds(temp, s.tempModeOf(temp), 1)
}

// warn announces the time limit. It does not block.
func (s *shim) warn() {
	if s.warning = (timeLimit{}); s.grace != nil {
		return
	}
	if s.Slurm.WarnCommand == nil {
		_ = unix.Kill(s.pid, unix.Signal(s.Slurm.WarnSignal))
		return
	}
	go func() {
		if null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0); err == nil {
			// The task may be ending.
			_, _ = s.command.spawn(&Session{Command: s.Slurm.WarnCommand}, []int{null, null, null})
			_ = unix.Close(null)
		}
	}()
}
