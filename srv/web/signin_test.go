package web

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/servercert"
)

// users has one link, for uid 1001.
type users struct {
	sessions    sync.Map
	unconfirmed atomic.Bool
}

func (u *users) WebLogin(_ context.Context, code string, hash []byte) error {
	if code != "right" {
		return dc.Errorf(dc.Denied, "", "", "no such link")
	}
	u.sessions.Store(string(hash), true)
	return nil
}

func (u *users) WebLogout(_ context.Context, hash []byte) error {
	u.sessions.Delete(string(hash))
	return nil
}

func (u *users) WebSession(_ context.Context, hash []byte) (dc.Principal, bool, error) {
	if _, ok := u.sessions.Load(string(hash)); !ok {
		return dc.Principal{}, false, dc.Errorf(dc.Denied, "", "", "it has ended")
	}
	return dc.Principal{UID: 1001, Node: 7, Via: &dc.Delegation{Web: true, Login: 1}}, !u.unconfirmed.Load(), nil
}

func (*users) Refresh(context.Context) error { return nil }

func serve(t *testing.T, cfg Config, u *users) *Server {
	t.Helper()
	cfg.Address = "127.0.0.1:0"
	s, err := Listen(cfg, Site{
		Node: 7, Log: slog.New(slog.DiscardHandler), Page: whoami, Handler: http.HandlerFunc(whoami),
		Ready: func() error { return nil }, Users: u, Sessions: u, Observes: func(p string) bool { return p == "/log" },
	})
	if err != nil {
		t.Fatal(err)
	}
	go s.Serve()
	t.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

func TestWhenALoginIsRequired(t *testing.T) {
	u := &users{}
	s := serve(t, Config{Token: testToken, LoginRequired: true}, u)
	expect := func(status int, text, request, form string, headers ...string) string {
		t.Helper()
		headers = append(headers, "Content-Type: application/x-www-form-urlencoded")
		got := ask(s, request, strings.NewReader(form), headers...)
		if got.status != status || !strings.Contains(got.body, text) {
			t.Errorf("%s %q: got %d %q, want %d %q", request, headers, got.status, got.body, status, text)
		}
		return got.body
	}
	for _, path := range []string{"/healthz", "/readyz", "/", "/assets/main.js", "/signin"} {
		expect(200, "", "GET "+path, "")
	}
	for _, request := range []string{"GET /metrics", "GET /ui/session", "POST /v1/traces", "GET /signin/link"} {
		expect(401, "not signed in", request, "")
	}
	expect(200, "uid 0 ", "GET /x", "", bearer)
	expect(401, "no such link", "POST /signin/link", "code=wrong")
	expect(401, "no such link", "POST /signin/link?code=right", "")
	expect(403, "other origins", "POST /signin/link", "code=right", "Sec-Fetch-Site: cross-site")
	expect(400, "too large", "POST /signin/link", "code="+strings.Repeat("x", maxSignInBytes))

	var session newSession
	if err := json.Unmarshal([]byte(expect(200, "", "POST /signin/link", "code=right")), &session); err != nil {
		t.Fatal(err)
	}
	user := "Authorization: Bearer " + session.Token
	expect(200, "uid 1001 ", "GET /x", "", user, "Host: any.example")
	expect(403, "other origins", "POST /x", "", user, "Origin: https://other.example")
	u.unconfirmed.Store(true)
	expect(503, "needs a quorum", "GET /x", "", user)
	expect(200, "uid 1001 ", "GET /log", "", user)
	expect(400, "no token of a session", "POST /signout", "", bearer)
	expect(200, "", "POST /signout", "", user)
	expect(401, "has ended", "GET /log", "", user)
	expect(200, "", "POST /signout", "", user)

	if err := (Config{Address: ":7780", LoginRequired: true}).Validate(); err != nil {
		t.Errorf("a public address without a token: %v", err)
	}
}

// writeCertificate writes a new one for a name.
func writeCertificate(t *testing.T, cfg Config, name string) {
	t.Helper()
	pair, err := servercert.Issue("test", []string{"*.example", name}, nil)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	write := func(path, kind string, der []byte) error {
		return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
	}
	err = errors.Join(err,
		write(cfg.CertFile, "CERTIFICATE", pair.Certificate[0]), write(cfg.KeyFile, "PRIVATE KEY", key))
	if err != nil {
		t.Fatal(err)
	}
}

func TestTheCertificateFollowsItsFiles(t *testing.T) {
	dir := t.TempDir()
	cfg := Config{CertFile: filepath.Join(dir, "cert"), KeyFile: filepath.Join(dir, "key")}
	for text, bad := range map[string]Config{"no such file": cfg, "both or neither": {CertFile: cfg.CertFile}} {
		if err := bad.Validate(); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want %q", err, text)
		}
	}
	writeCertificate(t, cfg, "first.example")
	s := serve(t, cfg, &users{})
	served := func() string {
		t.Helper()
		s.cert.mu.Lock()
		s.cert.read = time.Time{}
		s.cert.mu.Unlock()
		req, _ := http.NewRequest("GET", "https://"+s.Addr().String()+"/x", nil)
		req.Host = "any.example"
		client := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
		resp, err := client.RoundTrip(req)
		if err != nil || resp.Body.Close() != nil || resp.StatusCode != 200 {
			t.Fatal(resp, err)
		}
		return resp.TLS.PeerCertificates[0].DNSNames[1]
	}
	got, url := served(), s.URL("n1:7770")
	if got != "first.example" || !strings.HasPrefix(url, "https://first.example:") {
		t.Errorf("at first: %s at %s", got, url)
	}
	writeCertificate(t, Config{CertFile: cfg.CertFile, KeyFile: cfg.KeyFile + ".new"}, "second.example")
	if got := served(); got != "first.example" {
		t.Errorf("with the old key: %s", got)
	}
	if err := os.Rename(cfg.KeyFile+".new", cfg.KeyFile); err != nil {
		t.Fatal(err)
	}
	if got := served(); got != "second.example" {
		t.Errorf("with both new files: %s", got)
	}
	if got := ask(s, "GET /healthz", nil); got.status == 200 {
		t.Error("plain HTTP is served")
	}
}
