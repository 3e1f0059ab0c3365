package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"missingos/scheduler/driver/proxy"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A rig is a server with its listeners, and tasks that are handlers of the test.
type rig struct {
	*testing.T
	*server
	plain, secure string // URLs
	client        *http.Client
	stop          func() // returns when the server has
}

func newRig(t *testing.T) *rig {
	plain, secure := must(net.Listen("tcp4", "127.0.0.1:0")), must(net.Listen("tcp4", "127.0.0.1:0"))
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	r := &rig{
		T: t, server: must(newServer(options{tlsPort: 8443}, io.Discard)),
		plain: "http://" + plain.Addr().String(), secure: "https://" + secure.Addr().String(),
		client: &http.Client{
			Transport:     transport,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.run(ctx, cancel, []net.Listener{plain, secure})
	}()
	r.stop = func() { cancel(nil); <-done }
	t.Cleanup(func() { transport.CloseIdleConnections(); r.stop() })
	t.Parallel()
	return r
}

func (r *rig) task(h http.HandlerFunc) proxy.Endpoint {
	s := httptest.NewServer(h)
	r.Cleanup(s.Close)
	return proxy.Endpoint{Address: s.Listener.Addr().String()}
}

func (r *rig) saying(text string) proxy.Endpoint {
	return r.task(func(w http.ResponseWriter, q *http.Request) { fmt.Fprint(w, text, " ", q.RequestURI) })
}

func routeTo(host, path string, tasks ...proxy.Endpoint) proxy.Route {
	return proxy.Route{Host: host, Path: path, Job: "web", Endpoints: tasks}
}

func (r *rig) set(routes ...proxy.Route) {
	r.apply(update{Update: proxy.Update{Routes: &proxy.Routes{All: routes}}})
}

func (r *rig) request(method, url, host string, body io.Reader) *http.Request {
	q := must(http.NewRequestWithContext(r.Context(), method, url, body))
	q.Host = host
	return q
}

// do gives the status and the body.
func (r *rig) do(q *http.Request) string {
	response, err := r.client.Do(q)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(response.StatusCode, " ", response.Header.Get("Location"), string(body))
}

func (r *rig) want(got, prefix string) {
	r.Helper()
	if !strings.HasPrefix(got, prefix) {
		r.Errorf("got %q, want %q", got, prefix)
	}
}

func TestRequestsGoByHostAndLongestPath(t *testing.T) {
	r := newRig(t)
	secured := routeTo("tls.example", "/", r.saying("tls"))
	secured.Certificate = "secret/0/missing"
	r.set(routeTo("a.example", "/", r.saying("root")), routeTo("a.example", "/api", r.saying("api")),
		routeTo("b.example", "/only", r.saying("b")), secured)
	for _, tc := range [][3]string{
		{"a.example", "/", "200 root /"},
		{"A.example.:80", "/api", "200 api /api"},
		{"a.example", "/api/x%2Fy?a=1;b=%zz", "200 api /api/x%2Fy?a=1;b=%zz"},
		{"a.example", "/apix", "200 root /apix"},
		{"b.example", "/other", "404"},
		{"b.example", "/other/../only", "400"},
		{"b.example", "/only/%2e%2e/other", "400"},
		{"c.example", "/", "404"},
		{"tls.example", "/a?b", "308 https://tls.example:8443/a?b"},
	} {
		r.want(r.do(r.request("GET", r.plain+tc[1], tc[0], nil)), tc[2])
	}
	r.want(r.do(r.request("GET", r.secure, "tls.example", nil)), "200 tls /")
}

func TestClientsCannotForgeTheirOrigin(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, q *http.Request) {
		q.Header.Del("Accept-Encoding")
		q.Header.Del("User-Agent")
		fmt.Fprint(w, q.Host, " ", q.Header)
	})))
	q := r.request("GET", r.plain, "a:80", nil)
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X_Forwarded_For", "X-Forwarded-Ssl", "X-Real-IP"} {
		q.Header[name] = []string{"forged"}
	}
	q.Header.Set("Connection", "Upgrade, X-Forwarded-Proto")
	q.Header.Set("Upgrade", "h2c")
	const want = "200 a:80 map[X-Forwarded-For:[127.0.0.1] X-Forwarded-Host:[a:80] X-Forwarded-Proto:[%s] " +
		"X-Real-Ip:[127.0.0.1]]"
	r.want(r.do(q), fmt.Sprintf(want, "http"))
	r.want(r.do(r.request("GET", r.secure, "a:80", nil)), fmt.Sprintf(want, "https"))
}

func TestBodiesStreamInBothDirections(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, q *http.Request) {
		control := http.NewResponseController(w)
		_ = control.EnableFullDuplex()
		for lines := bufio.NewScanner(q.Body); lines.Scan(); _ = control.Flush() {
			fmt.Fprintln(w, "got", lines.Text())
		}
	})))
	body, send := io.Pipe()
	go fmt.Fprintln(send, 1)
	response := must(r.client.Do(r.request("POST", r.secure, "a", body)))
	defer response.Body.Close()
	in := bufio.NewReader(response.Body)
	r.want(response.Proto+" "+must(in.ReadString('\n')), "HTTP/2.0 got 1")
	fmt.Fprintln(send, 2)
	send.Close()
	r.want(string(must(io.ReadAll(in))), "got 2")
}

func TestWebSocketsPass(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, q *http.Request) {
		c, buffered, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		fmt.Fprintf(c, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\nhello ", q.Header.Get("Upgrade"))
		fmt.Fprint(c, must(buffered.ReadString('\n')))
	})))
	q := r.request("GET", r.plain, "a", nil)
	q.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	socket := must(r.client.Do(q)).Body.(io.ReadWriteCloser)
	defer socket.Close()
	fmt.Fprintln(socket, "you")
	r.want(must(bufio.NewReader(socket).ReadString('\n')), "hello you")
}

func TestOnlyWhatIsSafeIsSentAgain(t *testing.T) {
	r := newRig(t)
	var seen atomic.Int32
	broken := r.task(func(http.ResponseWriter, *http.Request) { seen.Add(1); panic(http.ErrAbortHandler) })
	echo := r.task(func(w http.ResponseWriter, q *http.Request) { _, _ = w.Write(must(io.ReadAll(q.Body))) })
	closed := proxy.Endpoint{Address: echo.Address, Private: true} // there is no credential, so it cannot be dialled
	r.set(routeTo("closed", "/", closed, echo), routeTo("broken", "/", broken, echo), routeTo("once", "/", broken))
	for range 4 {
		r.want(r.do(r.request("POST", r.plain, "closed", strings.NewReader("order"))), "200 order")
		r.want(r.do(r.request("GET", r.plain, "broken", nil)), "200")
	}
	seen.Store(0)
	r.want(r.do(r.request("POST", r.plain, "once", nil)), "502")
	if n := seen.Load(); n != 1 {
		t.Errorf("a POST was sent %d times", n)
	}
}

func TestAResponseThatIsCutShortDoesNotLookComplete(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "half")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	})))
	for _, url := range []string{r.plain, r.secure} {
		if got := r.do(r.request("GET", url, "a", nil)); strings.HasPrefix(got, "200") {
			t.Errorf("%s: got %q", url, got)
		}
	}
}

func TestWhatATaskSendsBeyondItsResponseReachesNoClient(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, _ *http.Request) {
		c, _, _ := http.NewResponseController(w).Hijack()
		t.Cleanup(func() { c.Close() })
		const response = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"
		fmt.Fprint(c, response+"1"+response+"2")
	})))
	for range 2 {
		r.want(r.do(r.request("GET", r.plain, "a", nil)), "200 1")
	}
}

func TestARouteWithoutTasksGives503AndIsCounted(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/"))
	w := httptest.NewRecorder()
	r.ServeHTTP(w, httptest.NewRequest("GET", "http://a/", nil))
	r.want(fmt.Sprint(w.Code), "503")
	var metrics strings.Builder
	r.writeMetrics(&metrics)
	const want = `requests_total{host="a",path="/",service="web",code="5xx"} 1`
	if !strings.Contains(metrics.String(), want) {
		t.Errorf("the metrics lack %s:\n%s", want, &metrics)
	}
}

func TestAServerThatStopsFinishesItsRequests(t *testing.T) {
	r := newRig(t)
	began, finish, got := make(chan bool), make(chan bool), make(chan string)
	slow := r.task(func(http.ResponseWriter, *http.Request) {
		close(began)
		<-finish
	})
	r.set(routeTo("quick", "/", r.saying("quick")), routeTo("slow", "/", slow))
	go func() { got <- r.do(r.request("POST", r.plain, "slow", nil)) }()
	<-began
	go r.stop()
	for closing := false; !closing; {
		response := must(r.client.Do(r.request("GET", r.plain, "quick", nil)))
		response.Body.Close()
		closing = response.Close
	}
	close(finish)
	r.want(<-got, "200")
}

func FuzzPaths(f *testing.F) {
	for _, seed := range []string{"", "/api//x", "/api/..;/x", "/api\\..\\x", "*"} {
		f.Add(seed)
	}
	h := &host{routes: []*route{{path: "/api"}}}
	f.Fuzz(func(t *testing.T, p string) {
		clean, ok := cleanPath(p)
		if ok && h.match(clean) != nil && !strings.HasPrefix(path.Clean(strings.ReplaceAll(p, `\`, "/"))+"/", "/api/") {
			t.Errorf("%q leads out of its route", p)
		}
	})
}
