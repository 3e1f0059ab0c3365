package mounted

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"missingos/srv/dc/lazyregexp"
)

// processStart is when this process began, as precisely as the mount records the times of errors.
var processStart = time.Now().Truncate(time.Second)

var errorPrefix = lazyregexp.New(`^(\S+) (.*?)\[(\d+)\] `)

// A Failure is a line of /dc/.dc/errors.
type Failure struct{ Time, Command, Thread, Text string }

// ParseFailure gives only Text for a line of another form.
func ParseFailure(line string) Failure {
	m := errorPrefix.FindStringSubmatch(line)
	if m == nil {
		return Failure{Text: line}
	}
	return Failure{Time: m[1], Command: m[2], Thread: m[3], Text: line[len(m[0]):]}
}

// Cause is [ErrorLine] without the time and the process.
func Cause(find func() (string, error), err error) string {
	return ParseFailure(ErrorLine(find, err)).Text
}

// ErrorLine returns the line that the tree keeps for a failed call of this process, or "". find gives the mount point.
func ErrorLine(find func() (string, error), err error) string {
	pe, ok := errors.AsType[*os.PathError](err)
	if !ok {
		return ""
	}
	mount, mountErr := find()
	if mountErr != nil || !strings.HasPrefix(pe.Path, mount+"/") {
		return ""
	}
	recent, _ := os.ReadFile(filepath.Join(mount, ".dc/errors"))
	byThread := showsOwnThreads(mount)
	for line := range strings.Lines(string(recent)) { // the newest first
		if isOwnError(line, byThread) {
			return strings.TrimSuffix(line, "\n")
		}
	}
	return ""
}

// isOwnError tells whether this process has caused the error of a line. The newest line may be another program's,
// because what the kernel refuses by itself leaves none.
func isOwnError(line string, byThread bool) bool {
	f := ParseFailure(line)
	at, err := time.Parse(time.RFC3339, f.Time)
	return err == nil && !at.Before(processStart) && (!byThread || isOwnThread(f.Thread))
}

// showsOwnThreads is false in another pid namespace than the daemon's, such as a sandbox. The mount then knows this
// process by other numbers.
func showsOwnThreads(mount string) bool {
	whoami, _ := os.ReadFile(filepath.Join(mount, ".dc/whoami"))
	_, rest, _ := strings.Cut(string(whoami), "\npid ")
	id, _, _ := strings.Cut(rest, "\n")
	return id != "" && isOwnThread(id)
}

func isOwnThread(id string) bool {
	_, err := os.Stat("/proc/self/task/" + id)
	return err == nil
}
