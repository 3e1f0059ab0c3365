//go:build long

package script

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"missingos/tests/browser"
	"missingos/tests/internal/binaries"
)

// TestWebSignIn signs in with links in Chromium, on listeners that show nothing to others.
func TestWebSignIn(t *testing.T) {
	t.Parallel()
	c := newCluster(t, binaries.Real, 30*time.Second)
	c.Env = append(c.Env, "DCD_WEB_LOGIN=required")
	c.start(t)
	origin, b := c.webURL(t, 2), browser.Start(t)
	b.Open(origin + "/#/nodes")
	b.WaitText("only to users who have signed in")
	if text := b.Text(); strings.Contains(text, "n2") {
		t.Errorf("without a session the page says:\n%s", text)
	}
	b.Eval("document.querySelector('main button').click()")
	b.WaitText("dcctl web login")
	b.Screenshot("sign-in-required")

	link := c.webLink(t, 2)
	b.Open(link)
	b.WaitText("Sign out", "3 of 3", "Served by n2")
	if kept := b.Eval("location.href + document.cookie + JSON.stringify(localStorage)"); kept != origin+"/#/{}" {
		t.Errorf("outside its tab's storage, the browser keeps %s", kept)
	}
	b.CheckQuiet(origin)
	b.Eval("document.getElementById('sign').click()")
	b.WaitText("only to users who have signed in")
	if left := c.shell(t, "cat auth/sessions"); left != "" {
		t.Errorf("after signing out: %s", left)
	}
	b.Open(link)
	b.WaitText("The link has expired or has been used", "Not signed in")

	b.Open("data:text/html,<h1>elsewhere</h1>")
	b.Open(c.webLink(t, 2))
	b.WaitText("Sign out", "3 of 3")
	c.shell(t, `ssh-keygen -q -N '' -t ed25519 -f "$HOME/key"; mkdir auth/users/boss
		cat "$HOME/key.pub" > auth/users/boss/keys; echo boss > auth/groups/admin; echo mode enforce > auth/ctl`)
	b.WaitText("You have been signed out", "only to users who have signed in")
	b.Screenshot("signed-out")
}

// TestWebSignInAtAProvider goes through the code flow of a real provider in Chromium, over TLS.
func TestWebSignInAtAProvider(t *testing.T) {
	t.Parallel()
	c := newCluster(t, binaries.Real, 30*time.Second)
	cert, key := filepath.Join(filepath.Dir(c.Dir), "web.pem"), filepath.Join(filepath.Dir(c.Dir), "web.key")
	openssl := exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=dc",
		"-keyout", key, "-out", cert)
	if out, err := openssl.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.Env = append(c.Env, "DCD_WEB_LOGIN=required", "DCD_WEB_CERT="+cert, "DCD_WEB_KEY="+key)
	c.start(t)
	origin, issuer := c.webURL(t, 1), c.provider(t)
	c.shell(t, "echo oidc "+issuer+" dc > auth/ctl; mkdir auth/users/ada")

	b := browser.Start(t)
	b.Call("Security.setIgnoreCertificateErrors", browser.Params{"ignore": true}, nil)
	b.Open(origin + "/#/nodes")
	toProvider := func() {
		t.Helper()
		b.Eval("document.getElementById('sign').click()")
		b.WaitText("Sign in at " + strings.TrimPrefix(issuer, "http://"))
		b.Screenshot("sign-in-provider")
		b.Leave("document.getElementById('provider').click()")
	}
	toProvider()
	b.Leave("document.querySelector('a[href*=abort]').click()")
	b.WaitText("The provider has not signed you in", "Not signed in")

	toProvider()
	b.Leave("(f => (f.login.value = 'sub-ada', f.password.value = 'x', f.submit()))(document.forms[0])")
	b.Leave("document.forms[0].submit()")
	b.WaitText("No user has the provider's subject sub-ada")

	c.shell(t, "echo oidc sub-ada > auth/users/ada/ctl")
	toProvider() // which remembers the user
	b.WaitText("Sign out", "3 nodes")
	if got := b.Eval("location.href + ' ' + document.getElementById('who').innerText"); got != origin+"/#/nodes ada" {
		t.Errorf("after signing in: %s", got)
	}
	c.shell(t, "echo disable > auth/users/ada/ctl")
	b.WaitText("You have been signed out")

	b.Leave("location.assign('/?code=of-another-user&state=guessed')")
	b.WaitText("This tab has not begun that sign-in")
}

// webLink returns a link that signs the test's user in on the page of a node.
func (c *cluster) webLink(t *testing.T, node int) string {
	t.Helper()
	return c.shell(t, "dcctl web login --url "+c.webURL(t, node))
}
