// Package browser drives a headless Chromium for tests of the web page. It speaks the DevTools protocol over a pipe,
// so it opens no port and needs no driver. CHROMIUM names the program; the default is chromium on PATH.
package browser

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// timeout bounds every call and every wait.
const timeout = 2 * time.Minute

// A Browser has one tab. Its methods fail the test, and are for the test's goroutine.
type Browser struct {
	t       *testing.T
	pipe    *os.File
	replies chan message
	lastID  int
	session string
	loads   atomic.Int64 // of documents

	mu       sync.Mutex
	requests []string
	problems []string
}

type message struct {
	ID     int
	Method string
	Params json.RawMessage
	Result json.RawMessage
	Error  json.RawMessage
}

// Params are the parameters of a call.
type Params map[string]any

// Start runs a browser until the test ends. It can resolve no name, and reaches only 127.0.0.1.
func Start(t *testing.T) *Browser {
	t.Helper()
	profile, err := os.MkdirTemp("", "dc-browser-")
	if err != nil {
		t.Fatal(err)
	}
	args := strings.Fields(`--headless --disable-gpu --disable-quic --no-first-run --no-proxy-server --no-pings
		--disable-background-networking --disable-component-update --disable-sync --disable-extensions
		--disable-default-apps --disable-dev-shm-usage --hide-scrollbars --remote-debugging-pipe`)
	args = append(args, "--user-data-dir="+profile, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // it does not start as root otherwise
	}
	commands, toBrowser := pipe(t)
	fromBrowser, answers := pipe(t)
	cmd := exec.Command(cmp.Or(os.Getenv("CHROMIUM"), "chromium"), append(args, "about:blank")...)
	cmd.ExtraFiles = []*os.File{commands, answers}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; `tests/tools/deps long` installs it", err)
	}
	_, _ = commands.Close(), answers.Close()
	b := &Browser{t: t, pipe: toBrowser, replies: make(chan message, 1)}
	go b.read(fromBrowser)
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		_ = os.RemoveAll(profile)
	})
	var tab struct{ TargetID, SessionID string }
	b.Call("Target.createTarget", Params{"url": "about:blank"}, &tab)
	b.Call("Target.attachToTarget", Params{"targetId": tab.TargetID, "flatten": true}, &tab)
	b.session = tab.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log", "Network"} {
		b.Call(domain+".enable", nil, nil)
	}
	b.Call("Emulation.setFocusEmulationEnabled", Params{"enabled": true}, nil)
	b.Window(1280, 800, "light")
	return b
}

func pipe(t *testing.T) (r, w *os.File) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return r, w
}

// read takes messages, each ended by a zero byte, until the browser ends.
func (b *Browser) read(from *os.File) {
	defer close(b.replies)
	for r := bufio.NewReader(from); ; {
		text, err := r.ReadBytes(0)
		var m message
		if err != nil || json.Unmarshal(text[:len(text)-1], &m) != nil {
			return
		}
		if m.ID != 0 {
			b.replies <- m
			continue
		}
		var event struct {
			Request struct{ URL string }
			Entry   struct{ Level string }
		}
		_ = json.Unmarshal(m.Params, &event)
		b.mu.Lock()
		switch {
		case m.Method == "Page.loadEventFired":
			b.loads.Add(1)
		case m.Method == "Network.requestWillBeSent":
			b.requests = append(b.requests, event.Request.URL)
		case m.Method == "Runtime.exceptionThrown", m.Method == "Runtime.consoleAPICalled",
			m.Method == "Page.javascriptDialogOpening", m.Method == "Log.entryAdded" && event.Entry.Level != "verbose":
			b.problems = append(b.problems, fmt.Sprintf("%s %.600s", m.Method, m.Params))
		}
		b.mu.Unlock()
	}
}

// Call calls a method of the DevTools protocol, and decodes its result into result unless that is nil.
func (b *Browser) Call(method string, params Params, result any) {
	b.t.Helper()
	b.lastID++
	text, _ := json.Marshal(struct {
		ID      int    `json:"id"`
		Method  string `json:"method"`
		Params  Params `json:"params,omitempty"`
		Session string `json:"sessionId,omitempty"`
	}{b.lastID, method, params, b.session})
	if _, err := b.pipe.Write(append(text, 0)); err != nil {
		b.t.Fatalf("%s: %v", method, err)
	}
	select {
	case m, ok := <-b.replies:
		if !ok || m.Error != nil {
			b.t.Fatalf("%s: the browser has ended, or refuses: %s", method, m.Error)
		}
		if result != nil {
			if err := json.Unmarshal(m.Result, result); err != nil {
				b.t.Fatalf("%s: %v", method, err)
			}
		}
	case <-time.After(timeout):
		b.t.Fatalf("%s: no answer; problems: %q", method, b.Problems())
	}
}

// Requests returns the URLs that the tab has requested so far.
func (b *Browser) Requests() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.requests...)
}

// Problems returns the exceptions, console messages, dialogs and violations of policy since the last call.
func (b *Browser) Problems() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	problems := b.problems
	b.problems = nil
	return problems
}
