package dc

import (
	"fmt"
	"strconv"
	"strings"
)

// A Version is what a node runs: major, minor, patch.
type Version [3]int

// ParseVersion reads major.minor.patch, with or without a v in front and a suffix behind. Anything else, as builds without a version have, is
// not ok: it counts as the newest.
func ParseVersion(s string) (v Version, ok bool) {
	parts := strings.SplitN(strings.SplitN(strings.TrimPrefix(s, "v"), "-", 2)[0], ".", 3)
	for i, p := range parts {
		n, err := strconv.Atoi(p)
		if err != nil || n < 0 {
			return v, false
		}
		v[i] = n
	}
	return v, len(parts) == 3
}

// Before tells whether v is older than o.
func (v Version) Before(o Version) bool {
	for i := range v {
		if v[i] != o[i] {
			return v[i] < o[i]
		}
	}
	return false
}

func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v[0], v[1], v[2]) }

var (
	// FormatVersion is the release whose formats this program writes once the cluster is finalized.
	FormatVersion = Format016.Version()
	// PreviousFormatVersion is the release that can run beside this one, and again in its place, until then.
	PreviousFormatVersion = Format015.Version()
)

const runningSeparator = "-running-"

// UnfinalizedVersion is what a node registers in a cluster that has never been finalized. [ParseVersion] reads it as
// 0.11.0. The leader of such a cluster refuses a node that is older than all members, so no node could go back
// otherwise.
func UnfinalizedVersion(running string) string {
	return "0.11.0" + runningSeparator + running
}

// RunningVersion is the version that a node runs, given what it has registered.
func RunningVersion(registered string) string {
	if _, running, ok := strings.Cut(registered, runningSeparator); ok {
		return running
	}
	return registered
}

// KnowsFormat tells whether a node that has registered a version can read the formats of a release.
func KnowsFormat(registered string, format Version) bool {
	v, ok := ParseVersion(RunningVersion(registered))
	return !ok || !v.Before(format)
}
