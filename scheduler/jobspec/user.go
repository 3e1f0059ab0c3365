package jobspec

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

var accountForm = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,62}\$?$`)

// checkUser accepts USER or USER:GROUP, each a name or an id.
func checkUser(v string) error {
	for _, part := range strings.SplitN(v, ":", 2) {
		id, err := strconv.ParseUint(part, 10, 64)
		switch {
		case !accountForm.MatchString(part):
			return fmt.Errorf("%.80q is not a name, UID or UID:GID", v)
		case idRange.MatchString(part):
			return fmt.Errorf("%s: a task has one uid and one gid, not a range", part)
		case !digits.MatchString(part):
		case err != nil || id > math.MaxInt32:
			return fmt.Errorf("the id %s is above %d", part, math.MaxInt32)
		case id == dc.ContainedRoot:
			return fmt.Errorf("the id %d is reserved for the root of contained tasks", id)
		}
	}
	return nil
}

var idRange = lazyregexp.New(`^\d+-\d+$`)

// UserGID returns the gid in the key user, if that has a group and gives it as a number.
func (s *Spec) UserGID() (gid uint32, ok bool) {
	_, group, _ := strings.Cut(s.User, ":")
	id, err := strconv.ParseUint(group, 10, 32)
	return uint32(id), err == nil
}

// ProgramsChangeUser is [Spec.ChangesUser] for the programs that name a user of their own.
func (s *Spec) ProgramsChangeUser(owner *work.Owner, byRoot bool) bool {
	return !s.OwnUsers && slices.ContainsFunc(s.Programs, func(p *Program) bool {
		return p.Own.User != "" && s.ProgramSpec(p).ChangesUser(owner, byRoot)
	})
}

// ChangesUser tells whether the tasks of a version must have other ids in /dc than their owner. Those of an image need
// not. byRoot is the version's.
func (s *Spec) ChangesUser(owner *work.Owner, byRoot bool) bool {
	gid, given := s.UserGID()
	return s.Image == "" && (s.User != "" && byRoot || given && gid != owner.GetGid())
}
