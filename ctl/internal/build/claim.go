package build

import (
	"errors"
	"math/rand/v2"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// A Claim is a lock on one byte of a file, which a caller holds during its build. A task without a session thereby
// tells a caller that was killed from one that waits for a daemon.
type Claim struct {
	path   string // as the task has it
	offset int64
}

// NewClaim chooses a byte of the file that the task has at that path.
func NewClaim(path string) Claim { return Claim{path, rand.Int64N(1 << 62)} }

// Command is that of the build's task.
func (c Claim) Command() []string { return command(hold, c.path, strconv.FormatInt(c.offset, 10)) }

func parseClaim(args []string) (c Claim, err error) {
	if len(args) < 2 {
		return c, errors.New("want a file and an offset")
	}
	c.path = args[0]
	c.offset, err = strconv.ParseInt(args[1], 10, 64)
	return c, err
}

// Take holds the claim until the file is closed.
func (c Claim) Take(f *os.File) error {
	return os.NewSyscallError("lock "+f.Name(), unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, c.lock()))
}

func (c Claim) lock() *unix.Flock_t {
	return &unix.Flock_t{Type: unix.F_WRLCK, Start: c.offset, Len: 1}
}

// hasEnded is false if that is not known.
func (c Claim) hasEnded() bool {
	f, err := os.Open(c.path)
	if err != nil {
		return false
	}
	defer f.Close()
	conflict := c.lock()
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, conflict) == nil && conflict.Type == unix.F_UNLCK
}
