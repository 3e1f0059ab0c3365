package auth

import (
	"crypto/rand"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
)

// certify returns the world's key with a certificate for a user, from an authority that it adds.
func (w *world) certify(user string, life time.Duration) *ssh.Certificate {
	authority := newSigner(w.T)
	cert := &ssh.Certificate{
		Key: w.signer.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{user},
		ValidBefore: uint64(time.Now().Add(life).Unix()),
	}
	w.must(cert.SignCert(rand.Reader, authority))
	w.must(w.change("authorities " + string(ssh.MarshalAuthorizedKey(authority.PublicKey()))))
	return cert
}

// posing has a public key that need not be its own.
type posing struct {
	ssh.Signer
	as ssh.PublicKey
}

func (p posing) PublicKey() ssh.PublicKey { return p.as }

func TestACertificateNeedsItsKeyAndItsSignatureAndEndsItsLogin(t *testing.T) {
	inWorld(t, func(w *world) {
		cert := w.certify("ada", time.Minute)
		w.want(w.send(w.statement(0, "ada"), posing{newSigner(t), cert}), dc.Denied, "not signed by a key")
		changed := *cert
		changed.ValidPrincipals = []string{"root"}
		w.want(w.send(w.statement(0, "root"), posing{w.signer, &changed}), dc.Denied, "does not verify")

		w.must(w.send(w.statement(adaUID, "ada"), posing{w.signer, cert}))
		w.beat()
		ada := w.caller(adaUID)
		w.must(w.read(ada))
		session := w.signIn(ada)
		time.Sleep(time.Minute)
		w.wantEnded(session)
		w.want(w.read(ada), dc.Denied, "has ended")
	})
}

// A user who has never had a key can have jobs, if it could log in otherwise.
func TestRightsAreWithdrawnFromUsersWithoutKeys(t *testing.T) {
	for name, enable := range map[string]func(*world){
		"certificate": func(w *world) { w.certify("bob", time.Hour); w.must(w.change("authorities ")) },
		"oidc": func(w *world) {
			w.must(w.change("ctl oidc https://a.example dc"), w.change("users/bob/ctl oidc b"))
		},
	} {
		inWorld(t, func(w *world) {
			w.must(w.change("mkdir users/bob"), w.change("users/bob/ctl uid 1002"))
			enable(w)
			w.must(w.change("users/bob/ctl uid 1003"))
			if w.beat(); w.cache.Rules().LatestWithdrawal(1002) == 0 {
				t.Errorf("%s: the jobs of uid 1002 go on", name)
			}
		})
	}
}

func TestASubjectIsThatOfOneIssuer(t *testing.T) {
	inWorld(t, func(w *world) {
		w.want(w.change("users/ada/ctl oidc 1"), dc.Invalid, "no provider")
		w.must(w.change("ctl oidc https://a.example dc"), w.change("users/ada/ctl oidc 1"))
		w.must(w.s.leader.view(w.Context(), func(r storage.Reader) error {
			_, err := userWithIdentity(r, account.Provider{Issuer: "https://b.example"}, "1", &command.MetaLogin{})
			w.want(err, dc.Denied, "no user has")
			_, err = userWithIdentity(r, account.Provider{Issuer: "https://a.example"}, "1", &command.MetaLogin{})
			return err
		}))
	})
}

func TestOptionsOfAProvider(t *testing.T) {
	inWorld(t, func(w *world) {
		const set = "ctl oidc https://a.example dc "
		w.want(w.change(set+"secret=x"), dc.Invalid, "the options are")
		w.want(w.change(set+"secret-name=x"), dc.NotFound, "there is no secret x")
		w.want(w.change(set+"claim=email"), dc.Invalid, "another person")
		w.must(w.change(set), w.change("users/ada/ctl oidc 1"), w.change(set+"claim=oid"))
		w.want(w.s.leader.view(w.Context(), func(r storage.Reader) error {
			_, err := userWithIdentity(r, providerOf(loadState(r).auth), "1", &command.MetaLogin{})
			return err
		}), dc.Denied, "no user has")

		w.s.cfg.Formats = dc.Formats{}.With(dc.Format014, func() error {
			return dc.Errorf(dc.Unsupported, "", "", "closed")
		})
		w.must(w.change(set))
		w.want(w.change(set+"claim=oid"), dc.Unsupported, "closed")
	})
}

func TestNothingOfSigningInIsStoredBeforeTheUpgradeIsFinalized(t *testing.T) {
	inWorld(t, func(w *world) {
		w.s.cfg.Formats = dc.Formats{}.With(dc.Format013, func() error {
			return dc.Errorf(dc.Unsupported, "", "", "closed")
		})
		for _, line := range []string{"authorities " + w.key, "ctl oidc https://a.example dc", "users/ada/ctl oidc 1"} {
			w.want(w.change(line), dc.Unsupported, "closed")
		}
		root := w.login(0, "root")
		_, err := w.s.WebLink(w.Context(), &dcpb.AuthWebLinkRequest{Header: w.header(root), Hash: newHash()})
		w.want(err, dc.Unsupported, "closed")
	})
}
