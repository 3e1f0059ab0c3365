package auth

import (
	"testing"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

func TestAnAccountIsNotSharedBeforeTheUpgradeIsFinalized(t *testing.T) {
	inWorld(t, func(w *world) {
		w.s.cfg.Formats = w.s.cfg.Formats.With(dc.Format016, func() error { return dc.Unsupported })
		w.want(w.change("users/ada/ctl shared on"), dc.Unsupported, "")
		if key := w.login(adaUID, "ada").Key(); key != "" {
			w.Errorf("the login has the key %s", key)
		}
	})
}

func TestWebSessionsOfASharedAccountHaveTheKey(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(w.change("users/ada/ctl shared on"))
		fromLogin, err := w.browser(w.signIn(w.login(adaUID, "ada")))
		w.must(err)
		overSSH, err := w.s.WebLink(w.Context(), &dcpb.AuthWebLinkRequest{
			Header: w.header(dc.System(1)), Hash: account.PasswordHash("link"),
			Ssh: &dcpb.AuthSSHRequest_Login{User: "ada", Key: w.signer.PublicKey().Marshal()},
		})
		w.must(err)
		for _, p := range []dc.Principal{fromLogin, rpc.PrincipalFrom(overSSH.Principal)} {
			if got, want := p.Key().Fingerprint(), ssh.FingerprintSHA256(w.signer.PublicKey()); got != want {
				w.Errorf("got the key %q, want %s", got, want)
			}
		}
	})
}
