package main

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"missingos/tests/need"
)

const nginxConfig = `daemon off; master_process off; pid pid; events {}
http {
	access_log off; client_max_body_size 0; underscores_in_headers on;
	client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
	server { listen %s; location / { proxy_pass http://%s; proxy_http_version 1.1; proxy_set_header Host $http_host; } }
}`

// nginx starts a proxy to a task, and returns the path of its socket.
func (r *rig) nginx(task string) string {
	if _, err := exec.LookPath("nginx"); err != nil {
		need.Missing(r.T, "nginx")
	}
	dir := must(os.MkdirTemp("", "nginx")) // TempDir's path may be too long for a socket
	must(0, os.WriteFile(dir+"/conf", fmt.Appendf(nil, nginxConfig, "unix:"+dir+"/s", task), 0o600))
	cmd := exec.CommandContext(r.Context(), "nginx", "-p", dir, "-c", "conf", "-e", "stderr")
	cmd.Stderr = r.Output()
	must(0, cmd.Start())
	r.Cleanup(func() { _, _ = cmd.Wait(), os.RemoveAll(dir) })
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(dir + "/pid"); err == nil {
			break
		}
	}
	return dir + "/s"
}

type generator struct{ *rand.Rand }

func pick[T any](g generator, from ...T) T { return from[g.IntN(len(from))] }

func (g generator) text() (text string) {
	pieces := strings.Fields(`a Z 0 / // %2F %2f %25 %3B %3F %23 %20 %41 %C3%A9 %FF é x.y ; , + : @ | ^ [ ] { } " < >
		\ ~ ! $ & ' ( ) * =`)
	for range g.IntN(8) {
		text += pick(g, pieces...)
	}
	return text
}

func (g generator) headers(names ...string) (text string) {
	for _, name := range append(names, "X-Twice", "x-twice", "X_Under", "Content-Type", "Content-Encoding") {
		if g.IntN(2) == 0 {
			text += name + ": v" + g.text() + "\r\n"
		}
	}
	return text
}

// body gives the last line of a header, and what follows it.
func (g generator) body() string {
	content := make([]byte, pick(g, 0, 1, 100, 4095, 4096, 4097, 32<<10, 300_000))
	_, _ = rand.NewChaCha8([32]byte{byte(g.Int())}).Read(content)
	if g.IntN(2) == 0 {
		return fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(content), content)
	}
	text := bytes.NewBufferString("Transfer-Encoding: chunked\r\n\r\n")
	for len(content) > 0 {
		n := 1 + g.IntN(len(content))
		fmt.Fprintf(text, "%x%s\r\n%s\r\n", n, pick(g, "", ";a=b"), content[:n])
		content = content[n:]
	}
	return text.String() + "0\r\n\r\n"
}

// summarize leaves out the headers that are each proxy's own business.
func summarize(header http.Header, body io.Reader) string {
	for name := range header {
		if isForwarded(name) || strings.Contains("Connection Content-Length Date Server", name) {
			delete(header, name)
		}
	}
	content, err := io.ReadAll(body)
	return fmt.Sprintf("%v %d %x %v", header, len(content), sha256.Sum256(content), err)
}

func answerGenerated(c net.Conn, in *bufio.Reader) {
	for q, err := http.ReadRequest(in); err == nil; q, err = http.ReadRequest(in) {
		g := generator{rand.New(rand.NewPCG(must(strconv.ParseUint(q.Header.Get("Seed"), 10, 64)), 1))}
		status := pick(g, 200, 200, 201, 204, 206, 302, 404, 500, 503)
		text := fmt.Sprintf("HTTP/1.1 %d X\r\nSeen: %s %s %s %s\r\n%s", status, q.Method, q.RequestURI, q.Host,
			summarize(q.Header, q.Body), g.headers("Set-Cookie", "Set-Cookie", "Location", "ETag"))
		if q.Method == "HEAD" || status == 204 {
			fmt.Fprint(c, text+"\r\n")
		} else if g.IntN(8) > 0 {
			fmt.Fprint(c, text+g.body())
		} else { // the end of the connection is that of the body
			fmt.Fprint(c, text+"\r\n"+g.text())
			return
		}
	}
}

func exchangeWith(network, address, method, request string) string {
	c := must(net.Dial(network, address))
	defer c.Close()
	must(io.WriteString(c, request))
	for in := bufio.NewReader(c); ; {
		if response := must(http.ReadResponse(in, &http.Request{Method: method})); response.StatusCode >= 200 {
			return fmt.Sprint(response.StatusCode, " ", summarize(response.Header, response.Body))
		}
	}
}

func TestGeneratedExchangesPassAsThroughNginx(t *testing.T) {
	r := newRig(t)
	task := r.rawTask(answerGenerated)
	r.set(routeTo("a", "/", task))
	nginx := r.nginx(task.Address)
	for seed := range uint64(1000) {
		g := generator{rand.New(rand.NewPCG(seed, 0))}
		method := pick(g, "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND")
		request := fmt.Sprintf("%s /%s%s HTTP/1.1\r\nHost: %s\r\nSeed: %d\r\n%s", method, g.text(),
			pick(g, "", "?"+g.text()), pick(g, "a", "A:80"), seed,
			g.headers("Cookie", "Cookie", "User-Agent", "Accept-Encoding", "Authorization", "Range"))
		if g.IntN(2) == 0 {
			request += "\r\n"
		} else {
			request += pick(g, "", "Expect: 100-continue\r\n") + g.body()
		}
		got := exchangeWith("tcp", strings.TrimPrefix(r.plain, "http://"), method, request)
		if want := exchangeWith("unix", nginx, method, request); got != want || !strings.Contains(got, "Seen:") {
			t.Fatalf("%.400q\ningress: %s\nnginx:   %s", request, got, want)
		}
	}
}
