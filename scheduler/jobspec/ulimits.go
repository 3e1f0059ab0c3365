package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"github.com/docker/go-units"
	"golang.org/x/sys/unix"
)

// A Ulimit is a resource limit of a task's processes, in the units of setrlimit(2).
type Ulimit struct {
	Name       string // such as nofile
	Resource   int
	Soft, Hard uint64 // unix.RLIM_INFINITY for none
}

// String is NAME=SOFT:HARD, as prlimit(1) takes it.
func (u Ulimit) String() string {
	text := fmt.Sprintf("%s=%d:%d", u.Name, u.Soft, u.Hard)
	return strings.ReplaceAll(text, fmt.Sprint(uint64(unix.RLIM_INFINITY)), "unlimited")
}

// ulimits keeps them sorted, so that their order in a spec does not restart tasks.
func (s *Spec) ulimits() value {
	v := list(mapForm, &s.Ulimits, s.parseUlimit, Ulimit.String)
	add := v.set
	v.set = func(item string) error {
		err := add(item)
		slices.SortFunc(s.Ulimits, func(a, b Ulimit) int { return strings.Compare(a.Name, b.Name) })
		return err
	}
	return v
}

func (s *Spec) parseUlimit(v string) (Ulimit, error) {
	parsed, err := units.ParseUlimit(strings.ReplaceAll(v, "unlimited", "-1"))
	switch {
	case err != nil || min(parsed.Soft, parsed.Hard) < -1:
		return Ulimit{}, fmt.Errorf("%.80q is not a limit such as nofile=1024:65536 or memlock=unlimited, "+
			"with the soft limit first", v)
	case slices.ContainsFunc(s.Ulimits, func(u Ulimit) bool { return u.Name == parsed.Name }):
		return Ulimit{}, fmt.Errorf("%s is given twice", parsed.Name)
	}
	limit, err := parsed.GetRlimit()
	if err != nil {
		return Ulimit{}, err
	}
	return Ulimit{parsed.Name, limit.Type, limit.Soft, limit.Hard}, nil
}
