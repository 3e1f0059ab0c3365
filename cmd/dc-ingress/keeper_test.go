package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io/fs"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/keydir"
)

const day = 24 * time.Hour

// An authority is a server by RFC 8555 and RFC 9773 that checks no signature, and the directory of three nodes that
// use it. The test holds mu except while time passes.
type authority struct {
	*testing.T
	keydir.Dir
	nodes []*issuer

	mu            sync.Mutex
	full          bool             // nothing can be stored
	refuse        http.HandlerFunc // answers new orders, if it is set
	revoked       string           // a certificateID
	orders, asked int
	last          *x509.Certificate
	served        [3]proxy.Certificate
}

func withAuthority(t *testing.T, test func(*authority)) {
	synctest.Test(t, func(t *testing.T) {
		a := &authority{T: t, Dir: keydir.Dir{Mount: t.TempDir(), Name: "keys"}}
		for i := range a.served {
			o := options{acme: "https://ca.invalid/dir"}
			is := must(newIssuer(o, slog.New(slog.DiscardHandler), func(u update) {
				a.mu.Lock()
				defer a.mu.Unlock()
				if u.Certificate != nil {
					a.served[i] = *u.Certificate
				}
			}))
			is.dir, is.client.Transport = a, a
			is.awaitAccount()
			a.nodes = append(a.nodes, is)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for _, is := range a.nodes {
			running.Go(func() { is.keep(t.Context(), "shop", func() {}) })
		}
		test(a)
	})
}

func (*authority) Seal(value []byte) ([]byte, error)   { return value, nil }
func (*authority) Unseal(value []byte) ([]byte, error) { return value, nil }

func (a *authority) Write(path string, content []byte, mode fs.FileMode, publish func(from, to string) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.full {
		return syscall.EDQUOT
	}
	must(0, os.WriteFile(a.Path("new"), content, mode))
	return publish(a.Path("new"), path)
}

func (a *authority) RoundTrip(r *http.Request) (*http.Response, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := httptest.NewRecorder()
	w.Header().Set("Replay-Nonce", rand.Text())
	w.Header().Set("Location", "https://ca.invalid/order")
	say := func(text string) { fmt.Fprint(w, strings.ReplaceAll(text, "@", "https://ca.invalid/")) }
	switch verb, id, _ := strings.Cut(r.URL.Path[1:], "/"); verb {
	case "dir":
		say(`{"newNonce": "@nonce", "newAccount": "@account", "newOrder": "@new", "renewalInfo": "@info"}`)
	case "account":
		say(`{"status": "valid"}`)
	case "new":
		a.orders++
		if a.refuse != nil {
			a.refuse(w, r)
			break
		}
		w.WriteHeader(http.StatusCreated)
		fallthrough
	case "order":
		say(`{"status": "ready", "finalize": "@finalize"}`)
	case "finalize":
		a.issue(r)
		say(`{"status": "valid", "certificate": "@certificate"}`)
	case "certificate":
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: a.last.Raw})
	case "info":
		a.asked++
		start := a.last.NotBefore.Add(59 * day)
		if id == a.revoked {
			start = time.Now().Add(-3 * day)
		}
		w.Header().Set("Retry-After", "28800")
		fmt.Fprintf(w, `{"suggestedWindow": {"start": %q, "end": %q}}`, start.Format(time.RFC3339),
			start.Add(2*day).Format(time.RFC3339))
	}
	return w.Result(), nil
}

func (a *authority) issue(r *http.Request) {
	var fields struct{ Payload, CSR string }
	must(0, json.NewDecoder(r.Body).Decode(&fields))
	must(0, json.Unmarshal(must(base64.RawURLEncoding.DecodeString(fields.Payload)), &fields))
	request := must(x509.ParseCertificateRequest(must(base64.RawURLEncoding.DecodeString(fields.CSR))))
	c := &x509.Certificate{DNSNames: request.DNSNames, NotBefore: time.Now(), NotAfter: time.Now().Add(90 * day)}
	der := must(x509.CreateCertificate(rand.Reader, c, c, request.PublicKey, must(newKey())))
	a.last = must(x509.ParseCertificate(der))
}

// after lets time pass. It checks the number of all orders so far, and how many nodes serve the last certificate.
func (a *authority) after(d time.Duration, orders, serving int) {
	a.Helper()
	a.mu.Unlock()
	time.Sleep(d)
	synctest.Wait()
	a.mu.Lock()
	got := 0
	for _, c := range a.served {
		if pair, err := tls.X509KeyPair(c.PEM, c.PEM); err == nil && pair.Leaf.Equal(a.last) {
			got++
		}
	}
	if a.orders != orders || got != serving {
		a.Fatalf("%d orders and %d nodes that serve, want %d and %d; %s", a.orders, got, orders, serving, a.problems())
	}
}

func (a *authority) problems() string {
	return a.served[0].Problem + a.served[1].Problem + a.served[2].Problem
}

func (a *authority) wantProblem(text string) {
	a.Helper()
	if got := a.problems(); !strings.Contains(got, text) || text == "" && got != "" {
		a.Errorf("the problems are %q, want %q", got, text)
	}
}

func refusal(status int, kind, retryAfter string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", retryAfter)
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type": "urn:ietf:params:acme:error:%s", "detail": "the reason"}`, kind)
	}
}

func TestACertificateThatCannotBeStoredIsOrderedOnce(t *testing.T) {
	withAuthority(t, func(a *authority) {
		a.full = true
		a.after(10*time.Minute, 1, 1)
		a.wantProblem("quota")
		a.full = false
		a.after(2*time.Minute, 1, 3)
		a.wantProblem("")
	})
}

func TestAFailureThatCannotBeStoredStillBacksOff(t *testing.T) {
	withAuthority(t, func(a *authority) {
		a.full, a.refuse = true, refusal(400, "rejectedIdentifier", "")
		a.after(20*time.Minute, 4, 0)
	})
}

func TestAHostThatKeepsFailingIsTriedDailyOrOnRequest(t *testing.T) {
	withAuthority(t, func(a *authority) {
		a.refuse = refusal(400, "rejectedIdentifier", "")
		a.after(time.Hour, 5, 0)
		a.after(2*day-time.Hour, 7, 0)
		a.after(10*day, 17, 0)
		a.refuse = nil
		for _, is := range a.nodes {
			go is.watchRenewals(a.Context())
		}
		must(0, a.Create(keydir.ACMERenewals))
		must(0, os.WriteFile(a.Path(keydir.ACMERenewals, "shop"), []byte("1"), 0o600))
		a.after(time.Minute, 18, 3)
	})
}

func TestARateLimitIsObeyedWithoutHoldingASlot(t *testing.T) {
	for _, until := range []string{"122400", "Sun, 02 Jan 2000 10:00:00 GMT"} {
		withAuthority(t, func(a *authority) {
			a.refuse = refusal(429, "rateLimited", until)
			a.after(2*time.Second, 1, 0)
			a.wantProblem("the reason")
			for _, is := range a.nodes {
				if len(is.orders) > 0 {
					a.Error("the order is still under way")
				}
			}
			a.refuse = nil
			a.after(34*time.Hour-time.Minute, 1, 0)
			a.after(2*time.Minute, 2, 3)
		})
	}
}

func TestARevokedCertificateIsReplaced(t *testing.T) {
	withAuthority(t, func(a *authority) {
		a.after(day, 1, 3)
		if a.asked != 3 {
			a.Errorf("the nodes have asked %d times in a day", a.asked)
		}
		a.revoked = certificateID(a.last)
		a.after(8*time.Hour, 2, 3)
		a.after(59*day, 2, 3)
		a.after(2*day, 3, 3)
	})
}

func TestCertificateIDIsThatOfRFC9773(t *testing.T) {
	key := must(hex.DecodeString("69885b6b87464041e1b37b847ba0ae2cde01c8d4"))
	got := certificateID(&x509.Certificate{AuthorityKeyId: key, SerialNumber: big.NewInt(0x87654321)})
	if got != "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE" {
		t.Error(got)
	}
}

func TestACertificateNearItsEndIsAProblem(t *testing.T) {
	for _, c := range []struct {
		life, left time.Duration
		want       string
	}{{90 * day, 20 * day, ""}, {90 * day, 13 * day, "expires"}, {6 * day, 2 * day, ""}, {day, -day, "has expired"}} {
		end := time.Now().Add(c.left)
		pair := &tls.Certificate{Leaf: &x509.Certificate{NotBefore: end.Add(-c.life), NotAfter: end}}
		if got := (certificate{pair: pair}).warning(); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%v: got %q", c, got)
		}
	}
}
