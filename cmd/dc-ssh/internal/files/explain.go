package files

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// explain prints why a call failed to standard error, which ssh passes on. OpenSSH's clients show only a status code,
// such as "Failure", and their user has no session in which to read /dc/.dc/errors.
func explain(mount, path string, err error, began time.Time) {
	text := fmt.Sprintf("dc-ssh: %q: %v", path, err)
	log, _ := os.ReadFile(mount + "/.dc/errors") // without it there is still the errno
	if reason := latestError(string(log), began); reason != "" {
		text += ": " + reason
	}
	fmt.Fprintln(os.Stderr, text)
}

// latestError gives the text of the first line of /dc/.dc/errors, unless it is older or from another program.
func latestError(log string, since time.Time) string {
	line, _, _ := strings.Cut(log, "\n")
	stamp, rest, _ := strings.Cut(line, " dc-ssh[")
	if at, err := time.Parse(time.RFC3339, stamp); err != nil || at.Unix() < since.Unix() {
		return ""
	}
	_, text, _ := strings.Cut(rest, "] ")
	return text
}
