//go:build long

package page

import (
	"context"
	"log/slog"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/web"
	"missingos/tests/browser"
)

const token = "a-token-for-the-browser"

func open(t *testing.T, f *fake) (b *browser.Browser, server *web.Server, origin string) {
	server, err := web.Listen(web.Config{Address: "127.0.0.1:0", Token: token},
		web.Site{Node: 1, Log: slog.New(slog.DiscardHandler), Page: Assets, Handler: Data(f.sources())})
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve()
	t.Cleanup(func() { _ = server.Close(context.Background()) })
	b, origin = browser.Start(t), "http://"+server.Addr().String()
	b.Open(origin + "/")
	return b, server, origin
}

func TestInABrowserHostileTextStaysText(t *testing.T) {
	f := &fake{nodes: 3, jobs: 5}
	b, _, origin := open(t, f)
	b.SignIn(token)
	name := url.QueryEscape(hostile)
	for _, window := range []struct {
		width  int
		scheme string
	}{{1280, "light"}, {380, "dark"}} {
		b.Window(window.width, 900, window.scheme)
		for _, view := range []string{
			"", "nodes", "node?name=n1", "jobs", "job?name=" + name, "processes", "plots",
			"storage", "log", "slow", "trace?id=" + traceID, "spec?name=" + name, "task?task=1&name=" + name,
		} {
			b.Open(origin + "/#/" + view)
			b.WaitText(hostile)
			b.Wait("document.documentElement.scrollWidth <= innerWidth")
			if n := b.Eval("document.querySelectorAll('main img, main b').length"); n != "0" {
				t.Errorf("%s: %s elements came from text", view, n)
			}
			view, _, _ = strings.Cut(view, "?")
			b.Screenshot("hostile-" + window.scheme + "-" + view)
		}
	}

	// Links lead from a job to its log, plots and traces, and the name arrives whole.
	for _, link := range []string{"Log", "Plots", "Traces", "Trace"} {
		b.Open(origin + "/#/jobs")
		b.Follow(hostile)
		b.Follow(link)
	}
	b.WaitText("Trace of task "+hostile+"/0", "leader")
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.logs.Job != hostile || !slices.Equal(f.filter.Jobs, []string{hostile}) || f.process.Job != hostile {
		t.Errorf("filters: %+v, %+v, %+v", f.logs, f.filter, f.process)
	}
	if want := "sum(dc_job_running_tasks{job=" + strconv.Quote(hostile) + "})"; !slices.Contains(f.exprs, want) {
		t.Errorf("no query was %s: %q", want, f.exprs)
	}
	b.CheckQuiet(origin)
}

func TestInABrowserALargeClusterWorksByKeyboard(t *testing.T) {
	b, _, origin := open(t, &fake{nodes: 20_000, jobs: 500})
	b.WaitText("19,999 of 20,000", "No answer from n20000, n19999", "and 181 more", "node-down n3, n4: it is silent")
	b.WaitText("The highest 10 of 50 series")
	for range 3 {
		b.Press("Tab")
	}
	b.Press("Enter")
	b.WaitText("20,000 nodes")
	b.Follow("Next page")
	b.Wait("document.querySelectorAll('tbody tr').length === 100 && document.querySelector('td').innerText === 'n100'")
	b.Search("q", "n1234 rack=r308")
	b.WaitText("10 nodes", "n12349")
	b.Wait("document.activeElement.name === 'q'")
	b.Search("q", "nothing")
	b.WaitText("No node matches")

	b.Open(origin + "/#/plots")
	b.Search("expr", "(")
	b.WaitText("1:2: unclosed left parenthesis")
	b.Search("expr", "none")
	b.WaitText("selects no series")
	b.Search("expr", "up")
	b.Eval("document.querySelector('.legend button').focus()")
	b.Press("Enter")
	b.Wait("document.querySelectorAll('.legend [aria-pressed=false]').length === 1")
	b.Open(origin + "/#/constructor?__proto__=x")
	b.WaitText("No such page")
	b.CheckQuiet(origin)
}

func TestInABrowserSigningInHidingAndFailures(t *testing.T) {
	f := &fake{nodes: 3, jobs: 5}
	b, server, origin := open(t, f)
	b.Open(origin + "/#/log")
	b.WaitText("Sign in to see them")
	b.Eval("document.getElementById('sign').click()")
	b.Enter("#token", "not-the-token")
	b.WaitText("The token is wrong")
	b.Screenshot("sign-in")
	b.Enter("#token", token)
	b.WaitText("the older line", "Sign out")
	leaked := b.Eval("location.href + document.cookie + JSON.stringify(localStorage)")
	if strings.Contains(leaked, token) {
		t.Errorf("the token is in %s", leaked)
	}
	b.Eval("document.getElementById('sign').click()")
	b.WaitText("Sign in to see them")
	b.Wait("!document.body.innerText.includes('the older line')")

	// The page's timers are replaced with ones that the test fires.
	b.Eval("(window.timers = [], window.setTimeout = f => timers.push(f), window.calls = 0, " +
		"window.fetch = (real => (...args) => (calls++, real(...args)))(fetch))")
	const tick = "(timers.splice(0).forEach(f => f()), new Promise(requestAnimationFrame))"
	b.Open(origin + "/#/jobs")
	b.Eval("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")
	b.Eval(tick)
	if got := b.Eval("[calls, timers.length]"); got != "1,0" {
		t.Errorf("a hidden page has made requests and set timers: %s", got)
	}
	f.noQuorum.Store(true)
	b.Eval("(delete document.hidden, document.dispatchEvent(new Event('visibilitychange')))")
	b.WaitText("needs a quorum", "Shown is the answer of", "job-00001", "processes instead")
	b.Screenshot("no-quorum")
	_ = server.Close(t.Context())
	b.Eval(tick)
	b.WaitText("This node does not answer")
	for _, problem := range b.Problems() {
		if !strings.Contains(problem, "Failed to load resource") { // the wrong token, and the closed listener
			t.Error(problem)
		}
	}
}

func TestInABrowserStorageSaysWhatItDoesNotKnow(t *testing.T) {
	f := &fake{nodes: 3, rules: policy.New(false, []policy.Rule{
		{Line: 1, Deny: true, UIDs: []uint32{web.Nobody}, Verbs: []dc.Verb{dc.VerbRead}, Path: "metrics/nodes/n2"},
	}, nil)}
	b, _, origin := open(t, f)
	f.noQuorum.Store(true)
	b.Open(origin + "/#/storage")
	const hidden = "The policy hides the metrics of some nodes"
	for _, c := range []struct{ panel, want string }{
		{"space", hidden}, {"space", "/dc/data\nUnknown"}, {"disks", "No answer from n3"},
	} {
		got := b.Eval("document.querySelector(%s).innerText", "[data-source="+c.panel+"]")
		if !strings.Contains(got, c.want) {
			t.Errorf("%s lacks %q:\n%s", c.panel, c.want, got)
		}
	}
	if b.SignIn(token); strings.Contains(b.Text(), hidden) {
		t.Error("root is told of a rule for another user")
	}
}

func TestInABrowserHealthReassuresOnlyWhenItKnows(t *testing.T) {
	// One node drains, and the only node that may have an alert is silent.
	b, _, _ := open(t, &fake{nodes: 3, draining: true})
	b.WaitText("1 node is not up", "1 draining", "No alerts from the nodes that answered.")
}
