package slurm

import (
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// warnOfNesting names the setting if a command needs user namespaces, and this task may not make any.
func warnOfNesting(stderr io.Writer, command []string) {
	if unix.Unshare(0) == nil { // it changes nothing, and only the sandbox's filter refuses it
		return
	}
	if warning := jobspec.NestingWarning(strings.Join(command, " ")); warning != "" {
		fmt.Fprintln(stderr, "srun: warning:", warning)
	}
}
