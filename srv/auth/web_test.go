package auth

import (
	"crypto/rand"
	"slices"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

func newHash() []byte { return account.PasswordHash(rand.Text()) }

func (w *world) link(p dc.Principal) []byte {
	w.Helper()
	hash := newHash()
	_, err := w.s.WebLink(w.Context(), &dcpb.AuthWebLinkRequest{Header: w.header(p), Hash: hash})
	w.must(err)
	return hash
}

// open uses a link of a node on node 1.
func (w *world) open(node dc.NodeID, link, session []byte) error {
	_, err := w.s.WebLogin(w.Context(), &dcpb.AuthWebLoginRequest{
		Header: w.header(dc.System(1)), LinkNode: uint64(node), LinkHash: link, Hash: session,
	})
	return err
}

func (w *world) signIn(p dc.Principal) (session []byte) {
	w.Helper()
	session = newHash()
	w.must(w.open(p.Node, w.link(p), session), w.cache.Refresh(w.Context()))
	return session
}

func (w *world) browser(session []byte) (dc.Principal, error) {
	w.beat()
	p, _, err := w.cache.WebSession(w.Context(), session)
	return p, err
}

func (w *world) wantEnded(session []byte) {
	w.Helper()
	_, err := w.browser(session)
	w.want(err, dc.Denied, "session has ended")
}

func TestALinkWorksOnceAndBriefly(t *testing.T) {
	inWorld(t, func(w *world) {
		ada := w.login(adaUID, "ada")
		link, late, session := w.link(ada), w.link(ada), newHash()
		w.wantEnded(link) // a link is no token
		w.must(w.open(1, link, session), w.open(1, link, session))
		w.want(w.open(1, link, newHash()), dc.Denied, "has been used")
		w.want(w.open(1, session, newHash()), dc.Denied, "has been used") // and a token is no link
		time.Sleep(dc.WebLinkLife)
		w.want(w.open(1, late, newHash()), dc.Denied, "has expired")

		p, err := w.browser(session)
		w.must(err, w.read(p))
		if p.UID != adaUID || !p.SignedIn() || !p.NeedsModes() || p.Privileged() {
			w.Errorf("ada: %+v %+v", p, p.Via)
		}
		for _, who := range []dc.Principal{p, w.caller(5), dc.System(1), {Node: 1, Job: "j", Via: ada.Via}} {
			_, err = w.s.WebLink(w.Context(), &dcpb.AuthWebLinkRequest{Header: w.header(who), Hash: newHash()})
			w.want(err, dc.Denied, "")
		}
	})
}

func TestASessionHasThePresentRightsOfItsUser(t *testing.T) {
	inWorld(t, func(w *world) {
		session := w.signIn(w.login(adaUID, "ada"))
		w.must(w.change("groups/admin root\nada"), w.change("users/ada/ctl gids 7"))
		admin, err := w.browser(session)
		if w.must(err); !admin.Via.Admin || !slices.Equal(admin.Groups, []uint32{7}) {
			w.Errorf("as an administrator: %+v %+v", admin, admin.Via)
		}
		w.want(w.changeAs(admin, "mkdir users/eve"), dc.Denied, "only an administrator")
		w.must(w.change("groups/admin root"), w.change("policy deny user:ada read /dc/kv"))
		p, err := w.browser(session)
		if w.must(err); p.Via.Admin {
			w.Error("she is still an administrator")
		}
		w.want(w.read(p), dc.Denied, "policy line 1")
		w.want(w.read(admin), dc.Denied, "has ended or changed")

		time.Sleep(dc.LoginLease)
		if _, confirmed, err := w.cache.WebSession(w.Context(), session); err != nil || confirmed {
			w.Errorf("without heartbeats: confirmed %v, %v", confirmed, err)
		}
	})
}

func TestWhatEndsASession(t *testing.T) {
	logout := func(w *world, req *dcpb.AuthLogoutRequest) {
		req.Header = w.header(dc.System(1))
		_, err := w.s.Logout(w.Context(), req)
		w.must(err)
	}
	for name, end := range map[string]func(w *world, session []byte){
		"signing out":    func(w *world, s []byte) { logout(w, &dcpb.AuthLogoutRequest{WebHash: s}) },
		"logging out":    func(w *world, _ []byte) { logout(w, &dcpb.AuthLogoutRequest{LocalUid: new(uint32(adaUID))}) },
		"administrator":  func(w *world, _ []byte) { logout(w, &dcpb.AuthLogoutRequest{User: "ada"}) },
		"another login":  func(w *world, _ []byte) { w.login(adaUID, "ada") },
		"login's expiry": func(*world, []byte) { time.Sleep(time.Hour) },
		"key": func(w *world, _ []byte) {
			w.must(w.change("users/ada/keys "), w.change("users/ada/keys "+w.key))
		},
		"user": func(w *world, _ []byte) {
			w.must(w.change("users/ada/ctl disable"), w.change("users/ada/ctl enable"))
		},
		"newer sessions": func(w *world, _ []byte) {
			for range dc.MaxWebSessions {
				w.signIn(w.caller(adaUID))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				session := w.signIn(w.login(adaUID, "ada"))
				_, err := w.browser(session)
				w.must(err)
				end(w, session)
				w.wantEnded(session)
			})
		})
	}
}

func TestASessionWithoutALoginEndsWithModeOpen(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(w.change("ctl mode open"))
		w.beat()
		session := w.signIn(w.caller(4242))
		if p, err := w.browser(session); err != nil || p.UID != 4242 || p.GID != 5 || p.Via.User != "4242" {
			w.Errorf("got %+v, %v", p, err)
		}
		w.must(w.change("ctl mode enforce"), w.change("ctl mode open"))
		w.wantEnded(session)

		session = w.signIn(w.caller(0))
		time.Sleep(dc.WebSessionLife)
		w.wantEnded(session)
	})
}

func TestALinkFromAWorkerGivesOnlyTheRightsOfThatLogin(t *testing.T) {
	inWorld(t, func(w *world) {
		propose := func(c *command.MetaCommand) { w.must(w.s.leader.propose(w.Context(), w.memory.NewID(), c)) }
		token := newHash()
		propose(&command.MetaCommand{Op: &command.MetaCommand_MintToken{MintToken: &command.MetaMintToken{
			Hash: token, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Worker: true,
		}}})
		propose(&command.MetaCommand{Op: &command.MetaCommand_Admit{Admit: &command.MetaAdmit{
			Hash: token, KeyHash: newHash(), Name: "w", Address: "w:1",
		}}})
		login := func() dc.Principal {
			s := w.statement(0, "root")
			s.Node, s.Only = 2, []string{"/dc/log:ro"}
			signature, _ := account.Sign(w.signer, s.Encode())
			l, err := w.s.Login(w.Context(), &dcpb.AuthLoginRequest{
				Header: w.header(dc.System(2)), Statement: s.Encode(), Signature: signature,
			})
			w.must(err)
			return dc.Principal{Node: 2, Via: &dc.Delegation{Login: l.Principal.Via.Login}}
		}
		session := w.signIn(login())
		p, err := w.browser(session)
		if w.must(err); !p.Via.Worker || p.Via.Admin || p.Node != 1 {
			w.Errorf("got %+v %+v", p, p.Via)
		}
		w.want(w.read(p), dc.Denied, "--only")

		next := login() // node 1 hears of it, although none of its own records has changed
		w.wantEnded(session)
		session = w.signIn(next)
		propose(&command.MetaCommand{Op: &command.MetaCommand_RemoveNode{RemoveNode: &command.MetaRemoveNode{Node: 2}}})
		w.wantEnded(session)
	})
}

func TestUnusedLinksDoNotPileUp(t *testing.T) {
	inWorld(t, func(w *world) {
		ada := w.login(adaUID, "ada")
		for range 3 * dc.MaxWebSessions {
			w.link(ada)
		}
		w.must(w.s.leader.view(w.Context(), func(r storage.Reader) error {
			if n := len(slices.Collect(meta.Logins(r, 0))); n != 1+dc.MaxWebSessions {
				w.Errorf("%d records are stored", n)
			}
			return nil
		}))
	})
}
