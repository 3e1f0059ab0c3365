package browser

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Window sets the size of the window, and the color scheme: "light" or "dark".
func (b *Browser) Window(width, height int, scheme string) {
	b.t.Helper()
	b.Call("Emulation.setDeviceMetricsOverride",
		Params{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
	b.Call("Emulation.setEmulatedMedia",
		Params{"features": []Params{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// Eval evaluates a JavaScript expression and returns its value as a string. A %s in it is a string literal.
func (b *Browser) Eval(expression string, literals ...string) string {
	b.t.Helper()
	for _, s := range literals {
		quoted, _ := json.Marshal(s)
		expression = strings.Replace(expression, "%s", strings.ReplaceAll(string(quoted), "%", `\x25`), 1)
	}
	var reply struct {
		Result           struct{ Value string }
		ExceptionDetails json.RawMessage
	}
	b.Call("Runtime.evaluate", Params{
		"expression": "(async () => String(await (" + expression + ")))()", "awaitPromise": true, "returnByValue": true,
	}, &reply)
	if reply.ExceptionDetails != nil {
		b.t.Fatalf("%s: %s", expression, reply.ExceptionDetails)
	}
	return reply.Result.Value
}

// Wait waits until an expression, as in Eval, is true.
func (b *Browser) Wait(expression string, literals ...string) {
	b.t.Helper()
	deadline := time.Now().Add(timeout)
	for ; b.Eval(expression, literals...) != "true"; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			b.t.Fatalf("never true: %s %q\nproblems: %q\nthe page says:\n%.3000s",
				expression, literals, b.Problems(), b.Text())
		}
	}
}

// Text returns the text of the page as it is shown.
func (b *Browser) Text() string { b.t.Helper(); return b.Eval("document.body?.innerText") }

// WaitText waits until the page shows all the texts.
func (b *Browser) WaitText(texts ...string) {
	b.t.Helper()
	for _, text := range texts {
		b.Wait("document.body.innerText.includes(%s)", text)
	}
}

// Open goes to a URL of the web page, and waits until all its panels have an answer.
func (b *Browser) Open(url string) {
	b.t.Helper()
	if b.Eval("location.href") == url {
		b.changeView(func() { b.Eval("dispatchEvent(new HashChangeEvent('hashchange'))") })
		return
	}
	b.changeView(func() { b.Call("Page.navigate", Params{"url": url}, nil) })
}

// Leave evaluates an expression that leads to another document, and waits until that has loaded.
func (b *Browser) Leave(expression string) {
	b.t.Helper()
	loaded := b.loads.Load()
	b.Eval("void setTimeout(() => " + expression + ")")
	for deadline := time.Now().Add(timeout); b.loads.Load() == loaded; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			b.t.Fatalf("%s leads nowhere\nproblems: %q\nthe page says:\n%.3000s", expression, b.Problems(), b.Text())
		}
	}
}

// Follow clicks the first link below the navigation that has a text, and waits as Open does.
func (b *Browser) Follow(text string) {
	b.t.Helper()
	const link = "[...document.querySelectorAll('main a')].find(a => a.textContent === %s)"
	b.Wait(link+" !== undefined", text)
	b.changeView(func() { b.Eval(link+".click()", text) })
}

// Search replaces the text of a field as a user would, presses Enter, and waits as Open does.
func (b *Browser) Search(field, text string) {
	b.t.Helper()
	b.changeView(func() { b.Enter(fmt.Sprintf("[name=%s]", field), text) })
}

// SignIn signs in with the right token.
func (b *Browser) SignIn(token string) {
	b.t.Helper()
	b.Eval("document.getElementById('sign').click()")
	b.changeView(func() { b.Enter("#token", token) })
}

// Enter replaces the text of the field that a selector finds, and presses Enter.
func (b *Browser) Enter(selector, text string) {
	b.t.Helper()
	b.Eval("(field => (field.focus(), field.select()))(document.querySelector(%s))", selector)
	b.Call("Input.insertText", Params{"text": text}, nil)
	b.Press("Enter")
}

// Press presses Enter or Tab.
func (b *Browser) Press(key string) {
	b.t.Helper()
	char := map[string]byte{"Enter": '\r', "Tab": '\t'}[key]
	for _, event := range []string{"keyDown", "keyUp"} {
		b.Call("Input.dispatchKeyEvent",
			Params{"type": event, "key": key, "windowsVirtualKeyCode": char, "text": string(char)}, nil)
	}
}

func (b *Browser) changeView(change func()) {
	b.t.Helper()
	b.Eval("document.querySelector('h1')?.setAttribute('data-old', '')")
	change()
	b.Wait("!!document.querySelector('h1:not([data-old])') && !document.querySelector('[aria-busy=true]')")
}

// Screenshot writes the window to NAME.png in the directory DC_SCREENSHOTS, if that is set.
func (b *Browser) Screenshot(name string) {
	b.t.Helper()
	dir := os.Getenv("DC_SCREENSHOTS")
	if dir == "" {
		return
	}
	b.Eval("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => requestAnimationFrame(done))))")
	var shot struct{ Data []byte }
	b.Call("Page.captureScreenshot", nil, &shot)
	if err := os.WriteFile(filepath.Join(dir, name+".png"), shot.Data, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// CheckQuiet fails the test if the tab has had a problem, or has requested anything outside an origin.
func (b *Browser) CheckQuiet(origin string) {
	b.t.Helper()
	for _, problem := range b.Problems() {
		b.t.Error(problem)
	}
	for _, url := range b.Requests() {
		if !strings.HasPrefix(url, origin+"/") {
			b.t.Errorf("a request went to %s", url)
		}
	}
}
