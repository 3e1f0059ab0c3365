package reexec

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// checkTimeout bounds the two runs of the installed binary in Check.
const checkTimeout = 15 * time.Second

// A Program is how a daemon was started.
type Program struct {
	Path string   // where its binary is installed
	Args []string // with the program's name
	Env  []string
}

// Self describes this process. It must be called at the start, before the binary is replaced or the environment
// changed.
func Self() Program {
	p := Program{Args: os.Args, Env: os.Environ()}
	p.Path, _ = os.Executable() // Check reports an empty path
	// os.Executable resolves symbolic links, but an upgrade may be the change of one.
	if named, err := exec.LookPath(os.Args[0]); err == nil && sameFile(named, p.Path) {
		if named, err = filepath.Abs(named); err == nil {
			p.Path = named
		}
	}
	return p
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

// Check gives the version of the installed binary. It fails unless that runs and accepts the daemon's flags.
func (p Program) Check(ctx context.Context) (version string, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	line, err := p.firstLine(ctx, "version")
	if err != nil {
		return "", fmt.Errorf("the installed %s does not run: %w", p.Path, err)
	}
	words := strings.Fields(line)
	if len(words) < 2 || words[0] != "dcd" {
		return "", fmt.Errorf("the installed %s is not dcd: it gives its version as %.80q", p.Path, line)
	}
	// Flags are parsed in order, so the help is printed only if all others are accepted.
	if _, err := p.firstLine(ctx, append(slices.Clone(p.Args[1:]), "--help")...); err != nil {
		return "", fmt.Errorf("the installed %s (version %s) does not accept the daemon's flags: %w",
			p.Path, words[1], err)
	}
	return words[1], nil
}

// firstLine runs the binary and returns the first line of its output.
func (p Program) firstLine(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, p.Path, args...)
	cmd.Env, cmd.WaitDelay = []string{"PATH=" + os.Getenv("PATH")}, time.Second
	out, err := cmd.CombinedOutput()
	line, _, _ := strings.Cut(string(out), "\n")
	if err != nil && line != "" {
		err = fmt.Errorf("%.200s (%w)", line, err)
	}
	return line, err
}

// Exec runs the installed binary in place of this process. It returns only if that fails.
func (p Program) Exec() error {
	return fmt.Errorf("cannot restart as %s: %w", p.Path, syscall.Exec(p.Path, p.Args, p.Env))
}
