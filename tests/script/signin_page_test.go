//go:build long

package script

import (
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
