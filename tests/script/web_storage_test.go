//go:build long

package script

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"missingos/tests/browser"
	"missingos/tests/need"
)

const storedThings = `mkdir -p kv/users topics/orders/groups/billing; echo 1 > kv/users/ada; seq 7 >> topics/orders/log
head -c 3M /dev/urandom > data/large; dcctl backup create "$HOME/backup"
echo '{name: db, type: service, cpu: 0.01, command: [sleep, "1000"],
  volumes: {/db: {source: /dc/data/db, exclusive: true}, /cache: {local: cache}}}' > jobs/new
echo '{name: web, type: service, cpu: 0.01, command: [sleep, "1000"]}' > jobs/new`

// TestWebStorageAndCommands looks at the storage of a real cluster in Chromium, and changes a job with the buttons.
func TestWebStorageAndCommands(t *testing.T) {
	if sandbox, err := condition("sandbox"); err != nil || !sandbox {
		need.Missing(t, "support for sandboxes, which volumes need")
	}
	t.Parallel()
	c := up(t, time.Minute)
	c.shell(t, storedThings)
	origin, b := c.webURL(t, 2), browser.Start(t)
	until := func(condition string) { t.Helper(); c.shell(t, "until "+condition+"; do sleep 0.2; done") }
	const buttons = "document.querySelectorAll('.commands button').length"
	b.Open(origin + "/#/job?name=web")
	if b.WaitText("1 running"); b.Eval(buttons) != "0" {
		t.Error("a caller who has not signed in is offered commands")
	}
	b.Open(origin + "/#/storage")
	if b.WaitText("users", "no exclusive or local volume"); strings.Contains(b.Text(), "/dc/data/db") {
		t.Error("a caller who has not signed in sees a volume")
	}

	b.Open(c.webLink(t, 2))
	b.WaitText("Sign out")
	b.Window(1280, 1100, "light")
	b.Open(origin + "/#/storage")
	b.WaitText("3 MiB", "1 row", "7 messages", " ago", "users", "billing 7", "/dc/data/db", "db/0/cache", "held")
	b.Wait("document.querySelectorAll('[aria-label=Disks] tbody tr').length === 3")
	b.Screenshot("storage")
	b.Search("q", "orders")
	b.WaitText("None matches", "billing")

	b.Open(origin + "/#/job?name=web")
	command := func(verb string) {
		t.Helper()
		button := "[name=" + verb + "]"
		b.Wait("document.querySelector('dialog.control') === null && document.querySelector(%s) !== null", button)
		b.Eval("document.querySelector(%s).click()", button)
	}
	confirm := func() { t.Helper(); b.Eval("document.querySelector('.control .primary').click()") }
	command("stop")
	b.Press("Enter") // Cancel has the focus
	command("scale")
	b.Screenshot("job-scale")
	b.Enter(".control input", "2000000000")
	b.Wait("document.querySelector('.control .notice') !== null")
	b.Enter(".control input", "3")
	b.WaitText("3 running")
	command("restart")
	confirm()
	until("grep -q 'restart /dc/jobs/web/ctl: ok' auth/audit")
	c.shell(t, `echo '{name: web, type: service, cpu: 0.01, command: [sleep, "2000"]}' > jobs/new`)
	until("grep -q 2000 jobs/web/spec")
	command("rollback")
	b.Enter(".control input", "1")
	until("grep -q 1000 jobs/web/spec")
	b.Screenshot("job-commands")
	b.CheckQuiet(origin)

	// Another site's page, in the same tab, cannot stop the job, even with the token.
	token := b.Eval("sessionStorage.getItem('token')")
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `<!doctype html><h1>other</h1><form method=post action="`+origin+`/ui/control">`+
			`<input name=name value=web><input name=verb value=stop></form>`)
	}))
	t.Cleanup(other.Close)
	b.Call("Page.navigate", browser.Params{"url": other.URL}, nil)
	b.Wait("document.forms[0]?.verb !== undefined")
	const post = "fetch(%s, {method: 'POST', body: new URLSearchParams('name=web&verb=stop'), "
	if got := b.Eval(post+"headers: {Authorization: %s}}).then(() => 'sent', () => 'blocked')",
		origin+"/ui/control", "Bearer "+token); got != "blocked" {
		t.Errorf("a request of another site was %s", got)
	}
	b.Eval(post+"mode: 'no-cors'}).then(() => 1, () => 0)", origin+"/ui/control")
	b.Leave("document.forms[0].submit()")
	b.WaitText("requests from pages of other origins are refused")
	if acts := c.shell(t, "grep -c ' stop /dc/jobs/web' auth/audit || true"); acts != "0" {
		t.Errorf("%s commands to stop have arrived", acts)
	}

	b.Open(origin + "/#/job?name=web")
	command("stop")
	confirm()
	b.WaitText("stopped")
	until("grep -q ',web notice stop /dc/jobs/web/ctl: ok' auth/audit")
}
