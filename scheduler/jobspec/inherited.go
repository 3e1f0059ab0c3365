package jobspec

import (
	"strconv"

	"golang.org/x/sys/unix"
)

// UmaskVariable has the submitter's umask, in octal, in the environment of a job of sbatch. Slurm passes it so too.
const UmaskVariable = "SLURM_UMASK"

// An Rlimit is a resource limit whose soft value a job or a step inherits.
type Rlimit struct {
	Name     string // in --propagate
	Resource int
	Options  string // of ulimit; shells differ where there are two
	Unit     uint64 // of ulimit in a POSIX shell
}

// Rlimits returns those that Slurm passes on.
func Rlimits() []Rlimit {
	return []Rlimit{
		{"CPU", unix.RLIMIT_CPU, "t", 1},
		{"FSIZE", unix.RLIMIT_FSIZE, "f", 512},
		{"CORE", unix.RLIMIT_CORE, "c", 512},
		{"STACK", unix.RLIMIT_STACK, "s", 1024},
		{"RSS", unix.RLIMIT_RSS, "m", 1024},
		{"MEMLOCK", unix.RLIMIT_MEMLOCK, "l", 1024},
		{"NOFILE", unix.RLIMIT_NOFILE, "n", 1},
		{"NPROC", unix.RLIMIT_NPROC, "up", 1},
		{"DATA", unix.RLIMIT_DATA, "d", 1024},
		{"AS", unix.RLIMIT_AS, "v", 1024},
	}
}

// Variable names the variable that has the soft value, in decimal.
func (r Rlimit) Variable() string { return "SLURM_RLIMIT_" + r.Name }

// Within returns the limit for a value of that variable, cut to the hard limit of this process. ok is false if the
// value is no number.
func (r Rlimit) Within(value string) (limit unix.Rlimit, ok bool) {
	soft, err := strconv.ParseUint(value, 10, 64)
	if err != nil || unix.Getrlimit(r.Resource, &limit) != nil {
		return limit, false
	}
	limit.Cur = min(soft, limit.Max)
	return limit, true
}

// ParseUmask reads the value of UmaskVariable.
func ParseUmask(value string) (mask int, ok bool) {
	n, err := strconv.ParseUint(value, 8, 9)
	return int(n), err == nil
}
