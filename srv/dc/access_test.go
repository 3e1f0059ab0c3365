package dc_test

import (
	"errors"
	"testing"

	"missingos/srv/dc"
)

var (
	root     = dc.Principal{}
	owner    = dc.Principal{UID: 10, GID: 20, Groups: []uint32{21}}
	member   = dc.Principal{UID: 11, GID: 30, Groups: []uint32{20}}
	stranger = dc.Principal{UID: 12, GID: 30}
)

func TestExactlyOneClassOfAModeCounts(t *testing.T) {
	for _, c := range []struct {
		who  dc.Principal
		mode uint32
		want dc.Right
		ok   bool
	}{
		{root, 0, dc.MayRead | dc.MayWrite, true},
		{owner, 0o400, dc.MayRead, true},
		{owner, 0o400, dc.MayRead | dc.MayWrite, false},
		{owner, 0o077, dc.MayRead, false},
		{member, 0o040, dc.MayRead, true},
		{member, 0o707, dc.MayRead, false},
		{stranger, 0o001, dc.MaySearch, true},
		{stranger, 0o776, dc.MaySearch, false},
	} {
		if got := c.who.May(dc.Perm{UID: 10, GID: 20, Mode: c.mode}, c.want); got != c.ok {
			t.Errorf("uid %d, mode %04o, rights %o: got %v, want %v", c.who.UID, c.mode, c.want, got, c.ok)
		}
	}
}

func TestAStickyDirectoryProtectsItsEntries(t *testing.T) {
	tmp, entry := dc.Perm{UID: member.UID, Mode: 0o1777}, dc.Perm{UID: owner.UID}
	for _, who := range []dc.Principal{root, owner, member, stranger} {
		if got, want := who.MayRemove(tmp, entry), who.UID != stranger.UID; got != want {
			t.Errorf("uid %d: got %v, want %v", who.UID, got, want)
		}
	}
}

func TestWhoMayChangeModeAndOwner(t *testing.T) {
	was := dc.Perm{UID: 10, GID: 20, Mode: 0o777}
	for _, c := range []struct {
		name           string
		who            dc.Principal
		mode, uid, gid *uint32
		want           dc.Perm // was: refused
	}{
		{"owner's chmod", owner, new(uint32(0o40700)), nil, nil, dc.Perm{UID: 10, GID: 20, Mode: 0o700}},
		{"member's chmod", member, new(uint32(0o700)), nil, nil, was},
		{"owner's own group", owner, nil, new(uint32(10)), new(uint32(21)), dc.Perm{UID: 10, GID: 21, Mode: 0o777}},
		{"foreign group", owner, nil, nil, new(uint32(30)), was},
		{"giving away", owner, nil, new(uint32(11)), nil, was},
		{"root", root, nil, new(uint32(11)), new(uint32(30)), dc.Perm{UID: 11, GID: 30, Mode: 0o777}},
	} {
		got, err := c.who.ChangePerm(was, c.mode, c.uid, c.gid)
		if got != c.want || errors.Is(err, dc.NotOwner) != (c.want == was) {
			t.Errorf("%s: got %v, %v; want %v", c.name, got, err, c.want)
		}
	}
}
