package frontend_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/tests/cluster"
)

func TestOnlyTheRightPasswordLogsIn(t *testing.T) {
	w := newWorld(t, 1)
	w.AddUser("ada", 1001)
	w.AddUser("bob", 1002)
	f, first, second := w.frontend(1), w.key("ada"), w.key("ada")
	_, err := f.Password(t.Context(), "ada", first)
	w.expect("a login while the protocol is off", false, err)
	w.WriteAuth(ctlPath, "start port=0 tls=off")
	w.audited = nil
	w.login(f, "ada", first)
	w.login(f, "ada", second)
	_, err = f.Anonymous(t.Context())
	w.expect("anonymous", false, err)
	wrong := [][2]string{{"ada", ""}, {"ada", first + "x"}, {"bob", first}, {"eve", first}, {"", ""}, {"\xff\n", first}}
	for _, c := range wrong {
		if _, err := f.Password(t.Context(), c[0], c[1]); !errors.Is(err, dc.Denied) ||
			!strings.Contains(err.Error(), "wrong user name or password") {
			t.Errorf("%q: got %v, want the same refusal as for all", c, err)
		}
	}
	if len(w.audited) != 2+len(wrong) {
		t.Fatalf("got the audit %v, want a line for each login", w.audited)
	}
	for i, e := range w.audited {
		if strings.HasPrefix(e.Result, "ok ") != (i < 2) || strings.Contains(fmt.Sprint(e), first) || e.Who.Daemon() {
			t.Errorf("line %d of the audit is %v", i, e)
		}
	}

	began := time.Now()
	var guesses sync.WaitGroup
	for i := range 16 {
		guesses.Go(func() {
			_, err := f.Password(t.Context(), "ada", fmt.Sprint(i))
			w.expect("a guess", false, err)
		})
	}
	if guesses.Wait(); time.Since(began) < 2*time.Second {
		t.Errorf("16 guesses at once took only %s", time.Since(began))
	}
}

func TestCallersEndWithTheirKeyOrUser(t *testing.T) {
	w := newWorld(t, 1)
	f := w.frontend(1)
	for i, end := range []func(user, password string){
		func(_, password string) {
			w.WriteAuth(ctlPath, "revoke "+account.PasswordID(account.PasswordHash(password)))
		},
		func(user, _ string) { w.WriteAuth(ctlPath, "revoke "+user) },
		func(user, _ string) { w.WriteAuth("users/"+user+"/ctl", "disable") },
		func(user, _ string) { w.WriteAuth("users/"+user+"/ctl", "uid 0") },
		func(user, _ string) { w.ChangeAuth(account.Change{Path: "users/" + user, Remove: true}) },
		func(user, _ string) {
			w.ChangeAuth(account.Change{Path: "users/" + user, Remove: true})
			w.AddUser(user, 1005)
		},
	} {
		user := fmt.Sprint("u", i)
		w.AddUser(user, uint32(1000+i))
		w.WriteAuth(ctlPath, "start port=0 tls=off anonymous="+user)
		password := w.key(user)
		c := w.login(f, user, password)
		anonymous, err := f.Anonymous(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		end(user, password)
		_, err = f.Password(t.Context(), user, password)
		w.expect("a new login of "+user, false, err)
		w.ends("the login of "+user, c, dc.Denied)
		if i >= 2 {
			w.ends("anonymous access as "+user, anonymous, dc.Denied)
		}
	}
}

func TestACallerFollowsItsUserAndEndsOnANodeThatIsCutOff(t *testing.T) {
	w := newWorld(t, 3)
	w.AddUser("ada", 1001)
	w.WriteAuth(ctlPath, "start port=0 tls=off")
	c := w.login(w.frontend(3), "ada", w.key("ada"))
	w.WriteAuth("users/ada/ctl", "gids 7")
	w.eventually("she is in the new group", func() error {
		if p, err := c.Principal(t.Context()); err != nil || !p.InGroup(7) {
			return fmt.Errorf("got %v, %v", p, err)
		}
		return nil
	})
	w.Isolate(3)
	w.ends("the login is not confirmed", c, dc.Unavailable)
	w.Heal()
	w.as(c)
}

func TestNothingIsStoredBeforeTheUpgradeIsFinalized(t *testing.T) {
	w := newWorld(t, 1, cluster.Format012())
	for _, command := range []string{"start", "start tls=off", keyCommand("root", "x")} {
		if err := w.tell(dc.System(w.Node(1).ID()), command); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%s: got %v, want dc.Unsupported", command, err)
		}
	}
}
