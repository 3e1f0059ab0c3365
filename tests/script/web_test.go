//go:build long

package script

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"missingos/tests/browser"
)

const markup = `<img src=x onerror=alert(1)>`

// markupJob has markup in its command line, its output, and the path of an operation that fails.
const markupJob = `#!/bin/bash
#dc name=markup type=service count=3
echo 'said ` + markup + `'
mkdir -p "$DC_ROOT/data/markup/` + markup + `/full"
rmdir "$DC_ROOT/data/markup/` + markup + `"
exec -a 'run ` + markup + `' sleep 1000
`

// TestWebPage goes through the page of a real cluster in Chromium, with all nodes, then two, then one.
func TestWebPage(t *testing.T) {
	t.Parallel()
	c := up(t, time.Minute)
	dcctl := func(args ...string) string {
		t.Helper()
		out, err := c.Dcctl(args...)
		if err != nil {
			t.Fatalf("dcctl %s: %v\n%s", args, err, out)
		}
		return strings.TrimSpace(out)
	}
	origin := dcctl("local", "web", "1")
	token, err := os.ReadFile(filepath.Join(c.Dir, "web-token"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(c.Mount(1), "jobs", "new"), []byte(markupJob), 0o644); err != nil {
		t.Fatal(err)
	}

	b := browser.Start(t)
	show := func(view, screenshot string, texts ...string) {
		t.Helper()
		b.Open(origin + "/#/" + view)
		b.WaitText(texts...)
		b.Wait("document.querySelector('main img') === null")
		b.Screenshot(screenshot)
	}
	show("", "health", "All nodes are up", "3 of 3")
	show("job?name=markup", "job-signed-out", "3 running", "run "+markup, "Sign in to see them")
	if strings.Contains(b.Text(), "said") {
		t.Error("the log is shown without the token")
	}
	b.SignIn(strings.TrimSpace(string(token)))
	b.WaitText("said " + markup)
	b.Follow("Traces")
	b.WaitText("/dc/data/markup/"+markup, "ENOTEMPTY")
	show("job?name=markup", "job")
	b.Follow("Trace")
	b.WaitText("rmdir", "/dc/trace/id/")
	b.Screenshot("trace")
	// Every plot that the page builds has an answer.
	for _, view := range []string{"plots", "plots?node=n2", "plots?job=markup"} {
		b.Open(origin + "/#/" + view)
		b.Wait("[...document.querySelectorAll('[data-source=plot]')].every(plot => plot.querySelector('canvas'))")
	}
	b.Search("expr", "sum(")
	b.WaitText("unclosed left parenthesis")

	dcctl("local", "kill", "3")
	show("", "health-one-down", "1 down", "No answer from n3", "node-down")
	show("jobs", "jobs-one-down", "markup")
	dcctl("local", "kill", "2")
	show("", "health-no-quorum", "No quorum", "No answer from n2, n3")
	show("nodes", "nodes-no-quorum", "No leader answers", "n3")
	show("job?name=markup", "job-no-quorum", "needs a quorum", "said "+markup, "No answer from n2, n3")
	b.CheckQuiet(origin)
}
