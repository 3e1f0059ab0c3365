package meta

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

func TestARepeatedJoinTakesNoSecondUse(t *testing.T) {
	s := fresh(t)
	token := mint("h", s.Clock()+1000)
	token.GetMintToken().Uses = 2
	s.must(token)
	s.fails(join("h", "k2", "first"), dc.Exists)
	for range 2 { // the second round finds the token used up
		for id := uint64(2); id <= 3; id++ {
			for range 2 {
				if got := s.must(join("h", fmt.Sprint("k", id), fmt.Sprint("node", id))).Node.Id; got != id {
					t.Errorf("got node %d, want %d", got, id)
				}
			}
		}
	}
	s.fails(join("h", "k4", "node4"), dc.Denied)
	s.must(remove(2))
	s.fails(join("h", "k2", "node2"), dc.Denied)
	s.SetClock(s.Clock() + 1000)
	s.fails(join("h", "k3", "node3"), dc.Denied)
}

func TestSpentTokensDoNotLimitJoins(t *testing.T) {
	s := fresh(t)
	for i := range maxTokens {
		s.must(mint(fmt.Sprint("t", i), s.Clock()+1000))
	}
	admit := join("t7", "k", "second")
	admit.GetAdmit().ReleaseToken = true
	s.must(admit)
	s.must(mint("one more", s.Clock()+1000))
	s.fails(mint("two more", s.Clock()+1000), dc.NoSpace)
	if again := s.must(admit).Node; again.Id != 2 {
		t.Errorf("the same key again got node %d, want 2", again.Id)
	}
	err := s.View(func(r storage.Reader) error { return CheckToken(r, []byte("t7"), []byte("other"), 0) })
	if err == nil || !strings.Contains(err.Error(), "used already") {
		t.Errorf("another key: %v, want to hear that the token was used", err)
	}
}

func revoke(id string) *command.MetaCommand {
	return &command.MetaCommand{Op: &command.MetaCommand_RevokeToken{RevokeToken: &command.MetaRevokeToken{Id: id}}}
}

func TestRevokingEndsExactlyTheNamedToken(t *testing.T) {
	s := fresh(t)
	s.must(mint("\xab\x01", s.Clock()+1000))
	s.must(mint("\xab\x02", s.Clock()+1000))
	s.fails(revoke("ab0"), dc.Invalid)
	s.must(revoke("ab01"))
	s.fails(revoke("ab01"), dc.NotFound)
	s.fails(join("\xab\x01", "k", "second"), dc.Denied)
	s.must(join("\xab\x02", "k", "second"))
	s.fails(revoke("ab02"), dc.NotFound)
}

func TestTokensEndWithTheirMakersRights(t *testing.T) {
	s := fresh(t)
	by := func(hash string, maker *uint32) *command.MetaCommand {
		c := mint(hash, s.Clock()+1000)
		c.GetMintToken().Maker = maker
		return c
	}
	s.must(by("leaves", new(uint32(0))))
	s.must(by("stays", new(uint32(8))))
	s.must(by("nobody", nil))
	change := &command.MetaChangeAuth{Auth: &command.MetaAuth{}, RevokeTokensOf: []uint32{0}}
	s.must(&command.MetaCommand{Op: &command.MetaCommand_ChangeAuth{ChangeAuth: change}})
	s.fails(by("checked before the change", new(uint32(0))), dc.Conflict)
	s.fails(join("leaves", "k2", "second"), dc.Denied)
	s.must(join("stays", "k2", "second"))
	s.must(join("nobody", "k3", "third"))
}
