package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/scheduler/driver/proxy"
)

// rawTask serves each connection with a function, and closes it afterwards.
func (r *rig) rawTask(serve func(net.Conn, *bufio.Reader)) proxy.Endpoint {
	l := must(net.Listen("tcp4", "127.0.0.1:0"))
	r.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				serve(c, bufio.NewReader(c))
			}()
		}
	}()
	return proxy.Endpoint{Address: l.Addr().String()}
}

// begin sends text on a new connection, and reads the header of the response.
func (r *rig) begin(text string) (net.Conn, *http.Response) {
	r.Helper()
	c := must(net.Dial("tcp", strings.TrimPrefix(r.plain, "http://")))
	r.Cleanup(func() { c.Close() })
	if _, err := io.WriteString(c, text); err != nil {
		r.Fatal(err)
	}
	return c, must(http.ReadResponse(bufio.NewReader(c), nil))
}

func TestAnEarlyAnswerDoesNotCutTheUpload(t *testing.T) {
	r := newRig(t)
	const chunked, sized = "Transfer-Encoding: chunked\r\n\r\n", "Content-Length: 2\r\n\r\n"
	// Each has what is sent at once, and what follows later.
	split := [][2]string{{chunked + "1\r\na\r\n", "1\r\nb\r\n0\r\n\r\n"}, {sized + "a", "b"}, {sized, "ab"}}
	for _, answer := range append(split, [2]string{sized + "ab"}, [2]string{chunked + "2\r\nab\r\n0\r\n\r\n"}) {
		got := make(chan string, 1)
		r.set(routeTo("a", "/", r.rawTask(func(c net.Conn, in *bufio.Reader) {
			q := must(http.ReadRequest(in))
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nConnection: close\r\n", answer[0])
			body, err := io.ReadAll(q.Body)
			got <- fmt.Sprintf("%s %v", body, err)
			fmt.Fprint(c, answer[1])
		})))
		for _, upload := range split {
			c, response := r.begin("POST / HTTP/1.1\r\nHost: a\r\n" + upload[0])
			fmt.Fprint(c, upload[1])
			r.want(<-got, "ab <nil>")
			r.want(string(must(io.ReadAll(response.Body))), "ab")
		}
		c, _ := r.begin("POST / HTTP/1.1\r\nHost: a\r\n" + split[0][0])
		c.Close()
		if body := <-got; strings.HasSuffix(body, "<nil>") {
			t.Errorf("half an upload looks complete: %q", body)
		}
	}
}

func TestTheRestOfARefusedUploadIsNoRequest(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.rawTask(func(c net.Conn, in *bufio.Reader) {
		must(http.ReadRequest(in))
		fmt.Fprint(c, "HTTP/1.1 413 No\r\nContent-Length: 0\r\n\r\n")
	})))
	_, response := r.begin("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n")
	r.want(fmt.Sprint(response.StatusCode, response.Close), "413 true")
}

func TestTrailersPassInBothDirections(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, q *http.Request) {
		w.Header().Set("Trailer", "Seen")
		_, _ = w.Write(must(io.ReadAll(q.Body)))
		w.Header().Set("Seen", fmt.Sprint(q.Trailer))
	})))
	for _, url := range []string{r.plain, r.secure} {
		q := r.request("PUT", url, "a", io.MultiReader(strings.NewReader("body")))
		q.Trailer = http.Header{"Sum": {"1"}, "X-Real-Ip": {"forged"}}
		response := must(r.client.Do(q))
		r.want(string(must(io.ReadAll(response.Body))), "body")
		r.want(response.Trailer.Get("Seen"), "map[Sum:[1]]")
	}
}

func TestTargetsPassAsTheyCame(t *testing.T) {
	r := newRig(t)
	secured := routeTo("tls", "/")
	secured.Certificate = "secret/0/missing"
	r.set(routeTo("a", "/", r.saying("got")), secured)
	for _, target := range []string{"/q/%2F/a|b", "//a%2f^", "/%41{}?", "/a?%zz|"} {
		_, response := r.begin("GET " + target + " HTTP/1.1\r\nHost: a\r\n\r\n")
		r.want(string(must(io.ReadAll(response.Body))), "got "+target)
		_, response = r.begin("GET http://tls" + target + " HTTP/1.1\r\nHost: tls\r\n\r\n")
		r.want(response.Header.Get("Location"), "https://tls:8443"+target)
	}
	q := r.request("GET", r.secure, "a", nil)
	q.URL.Opaque, q.URL.RawQuery = "/a b/..#", "c d"
	r.want(r.do(q), "200 got /a%20b/..%23?c%20d")
}

// The task's idle timeout ends at the worst moment: just when the next request arrives.
func TestATaskThatClosesIdleConnectionsCausesNo502(t *testing.T) {
	r := newRig(t)
	for _, farewell := range []string{"", "HTTP/1.1 408 Idle\r\nConnection: close\r\n\r\n"} {
		const pooled = 2 * maxSends
		var served atomic.Int32
		all := make(chan struct{})
		task := r.rawTask(func(c net.Conn, in *bufio.Reader) {
			must(io.ReadAll(must(http.ReadRequest(in)).Body))
			if served.Add(1) == pooled {
				close(all)
			}
			<-all
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
			_, _ = in.Peek(1)
			fmt.Fprint(c, farewell)
		})
		r.set(routeTo("a", "/", task))
		var filling sync.WaitGroup
		for range pooled {
			filling.Go(func() { r.do(r.request("GET", r.plain, "a", nil)) })
		}
		filling.Wait()
		b := r.table.Load().backends[backendKey{address: task.Address}]
		for _, method := range []string{"GET", "DELETE", "PATCH", "POST"} {
			b.mu.Lock()
			for _, c := range b.idle {
				c.idleSince = time.Now().Add(-time.Second)
			}
			b.mu.Unlock()
			body := strings.NewReader(map[string]string{"POST": "order"}[method])
			r.want(r.do(r.request(method, r.plain, "a", body)), "200")
		}
		r.want(fmt.Sprint(served.Load()-pooled), "4")
	}
}

func TestARouteHasItsOwnTimeout(t *testing.T) {
	r := newRig(t)
	route := routeTo("a", "/", r.rawTask(func(c net.Conn, in *bufio.Reader) {
		_ = c.SetDeadline(time.Now().Add(answerTimeout - time.Second)) // which would give 502
		_, _ = io.Copy(io.Discard, in)
	}))
	route.Timeout = time.Millisecond
	r.set(route)
	r.want(r.do(r.request("GET", r.plain, "a", nil)), "504")
	r.want(r.do(r.request("POST", r.plain, "a", strings.NewReader("body"))), "504")
}

// The client sends the rest of its body only when the answer has ended, or when that has no body, after a pause.
func TestAnAcceptedUploadMayPause(t *testing.T) {
	r := newRig(t)
	got := make(chan string, 2)
	r.set(routeTo("a", "/", r.rawTask(func(c net.Conn, in *bufio.Reader) {
		q := must(http.ReadRequest(in))
		if q.URL.Path == "/empty" {
			fmt.Fprint(c, "HTTP/1.1 204 No Content\r\n\r\n")
		} else {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nSum: 7\r\n\r\n")
		}
		body, err := io.ReadAll(q.Body)
		got <- fmt.Sprintf("%s %v", body, err)
	})))
	const rest = " HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
	empty, _ := r.begin("POST /empty" + rest)
	c, response := r.begin("POST /" + rest)
	r.want(string(must(io.ReadAll(response.Body)))+response.Trailer.Get("Sum"), "ok7")
	for _, c := range []net.Conn{empty, c} {
		fmt.Fprint(c, "1\r\nb\r\n0\r\n\r\n")
		r.want(<-got, "ab <nil>")
	}
	after, _ := io.ReadAll(c)
	r.want(string(after), "")
}
