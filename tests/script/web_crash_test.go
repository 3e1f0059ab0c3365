//go:build long

package script

import (
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"missingos/tests/browser"
	"missingos/tests/need"
)

const scriptTag = `<script>alert(1)</script>`

// shopFunctions submit versions of a service of ada (uid 54321), which crashes unless its POOL is 8 or 16.
const shopFunctions = `as() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
await() { until eval "$1"; do sleep 0.2; done; }
shop() { as 54321 tee jobs/new > /dev/null <<EOF
name: shop
type: service
count: 2
cpu: 0.25
memory: 128M
constraints: [node == n3]
update: {healthy: 5s, rollback: false}
secrets: [db-password]
env:
  API_KEY: key-in-the-spec
  BANNER: "` + scriptTag + `"
  POOL: "$1"
command: |
  echo "task \$DC_TASK, attempt \$DC_ATTEMPT: \$BANNER"
  echo "connecting with a pool of \$POOL" >&2
  case \$POOL in 8|16) exec sleep 1000; esac
  sleep 2
  echo "panic in attempt \$DC_ATTEMPT: too many connections" >&2
  exit 3
EOF
}
`

// TestWebExplainsACrash finds in Chromium why a service crashes after its second update, as its owner and as others.
func TestWebExplainsACrash(t *testing.T) {
	if sandbox, err := condition("sandbox"); err != nil || !sandbox || os.Geteuid() != 0 {
		need.Missing(t, "root, to act as several users, and support for sandboxes, which secrets need")
	}
	t.Parallel()
	c := up(t, time.Minute)
	shell := func(commands string) string { t.Helper(); return c.shell(t, shopFunctions+commands) }
	shell(`printf value-of-the-secret | as 54321 tee auth/secrets/db-password > /dev/null
		echo '{name: cache, type: service, count: 2, cpu: 0.25, memory: 128M, constraints: [node == n2],
			command: [sleep, "1000"]}' | tr -d '\t' > jobs/new
		settled='grep -qx "ready 2" jobs/shop/status && grep -qx "update done" jobs/shop/status'
		shop 8; await "$settled"; await 'grep -q "job:shop/0 .*pool of 8" log/job/shop'
		shop 16; await "$settled"
		shop 5000; await 'grep -qx "problem restart-loop" jobs/shop/status'`)
	origin, b := c.webURL(t, 1), browser.Start(t)
	job := origin + "/#/job?name=shop"
	signIn := func(uid string) {
		t.Helper()
		b.Open(shell("as " + uid + ` dcctl --mount "$DC_MOUNT" web login --url ` + origin))
		b.Wait("import('./assets/api.js').then(api => String(api.session.uid) === %s)", uid)
	}
	// The page's own requests, with whatever token the tab has.
	answers := func() string {
		t.Helper()
		return b.Eval(`import('./assets/api.js').then(api => Promise.all(
			['job', 'versions', 'spec', 'failures', 'attempts', 'log'].map(source =>
				api.request('ui/' + source + '?name=shop&job=shop&task=0&version=2&against=1')))).then(JSON.stringify)`)
	}
	private := []string{"key-in-the-spec", "db-password", "pool of 5000"} // command lines are public

	// Others see how attempts have ended, as in the file events, but neither the spec nor the output.
	for _, uid := range []string{"", "54322"} {
		if uid != "" {
			signIn(uid)
			shell(`await 'as 54322 grep -m1 -q "exit 3" jobs/shop/events'
				for file in spec versions/1 log; do if as 54322 cat jobs/shop/$file; then exit 1; fi; done`)
		}
		b.Open(job)
		b.WaitText("exit status 3", "Only the job's owner and root may read its spec", "Output is only for the job’s")
		for _, text := range private {
			if all := b.Text() + answers(); strings.Contains(all, text) {
				t.Errorf("uid %q is shown %q:\n%s", uid, text, all)
			}
		}
		shoot(b, "crash-job-as-other"+uid)
	}

	signIn("54321")
	b.Open(job)
	b.WaitText("pool of 5000", "Changes from version 2 to 3", `BANNER: "`+scriptTag, "halted")
	const marked = "[...document.querySelectorAll('.listing mark')].map(mark => mark.innerText).join() === %s"
	b.Wait(marked, "16,5000")
	all := answers()
	for _, text := range private {
		if !strings.Contains(all, text) {
			t.Errorf("the owner is not shown %q:\n%s", text, all)
		}
	}
	if strings.Contains(b.Text()+all, "value-of-the-secret") {
		t.Error("the value of a secret is shown")
	}
	b.Wait("document.querySelector('main script, .log .warn') === null")
	shoot(b, "crash-job")
	b.Follow("All versions")
	b.Eval("(f => (f.against.value = '1', f.requestSubmit()))(document.querySelector('main form'))")
	b.WaitText("Changes from version 1 to 3")
	b.Wait(marked, "8,5000")
	shoot(b, "crash-versions")

	// Each attempt has its own lines, though both tasks and all attempts have run on one node.
	b.Open(job)
	b.Follow("task 0")
	b.Eval("document.querySelectorAll('.timeline > li > details').forEach(row => row.open = true)")
	for number, want := range map[string]string{
		"1": "info task 0, attempt 1: " + scriptTag + "|stderr connecting with a pool of 8",
		"2": "info task 0, attempt 2: " + scriptTag + "|stderr connecting with a pool of 16",
		"4": "info task 0, attempt 4: " + scriptTag + "|stderr connecting with a pool of 5000|" +
			"stderr panic in attempt 4: too many connections",
	} {
		b.Wait(`[...[...document.querySelectorAll('.timeline > li')]
			.find(row => row.querySelector('summary')?.innerText.includes('attempt ' + %s + ' on'))
			.querySelectorAll('.output li')].map(li => li.children[1].innerText + ' ' + li.children[2].innerText)
			.sort().join('|') === %s`, number, want)
	}
	shoot(b, "crash-task")

	b.Open(origin + "/#/node?name=n2")
	b.Wait(`/Reserved\s+0.5\s[^]*Reserved\s+256 MiB[^]*cache/.test(document.querySelector(%s).innerText)`,
		"[data-source=load]")
	b.Wait("!document.querySelector('.resources').innerText.includes('unknown')")
	shoot(b, "crash-node")

	// A rule takes from an open page what it takes from the files.
	b.Open(job)
	shell(`printf 'deny user:54321 read /dc/jobs/shop/%s\n' spec events > auth/policy`)
	b.WaitText("does not let you read /dc/jobs/shop/spec", "does not let you read /dc/jobs/shop/events")
	b.Wait("document.querySelector('.listing, .timeline') === null")
	shell(`echo > auth/policy`)

	shell("dcctl local kill 3")
	b.Open(job)
	b.WaitText("Changes from version 2 to 3")
	b.Open(origin + "/#/task?name=shop&task=0")
	b.WaitText("exit status 3", "No answer from n3")
	shoot(b, "crash-task-node-down")
	b.Open(origin + "/#/node?name=n3")
	b.Wait("document.querySelector('[data-source=load]').innerText.includes('No answer from n3')")
	shoot(b, "crash-node-down")

	shell(`echo kill > jobs/shop/ctl; await 'rmdir jobs/shop 2> /dev/null'`)
	for _, view := range []string{"job", "task", "spec"} {
		b.Open(origin + "/#/" + view + "?name=shop")
		b.WaitText("it may have been removed")
	}
	shoot(b, "crash-removed")

	signIn("0")
	b.Wait("document.getElementById('who').innerText === 'root'")
	b.CheckQuiet(origin)
}

// shoot checks that the view fits a narrow and a wide window, and takes a screenshot of each.
func shoot(b *browser.Browser, name string) {
	for _, width := range []int{380, 1280} {
		b.Window(width, 1700, "light")
		b.Wait("document.documentElement.scrollWidth <= innerWidth")
		b.Screenshot(name + "-" + strconv.Itoa(width))
	}
}
