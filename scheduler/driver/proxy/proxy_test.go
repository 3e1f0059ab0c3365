package proxy

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"missingos/srv/pki"
)

const cluster = "c1"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func listen(t *testing.T) *net.TCPListener {
	l := must(net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	t.Cleanup(func() { l.Close() })
	return l
}

// proxyOf makes a proxy that has all its sockets in the test's namespace.
func proxyOf(t *testing.T, ca *pki.Authority, job pki.Job, setup Setup) *proxy {
	setup.Cluster, setup.Job = cluster, job.Name
	p, seed := newProxy(setup), bytes.Repeat([]byte{byte(job.ID)}, ed25519.SeedSize)
	own := must(ca.IssueJob(must(pki.NewRequest(ed25519.NewKeyFromSeed(seed))), job, time.Now()))
	authority, _, _ := ca.Marshal()
	credential := &Credential{Seed: seed, Certificate: own, Authorities: [][]byte{authority}}
	if err := p.apply(Update{Credential: credential}); err != nil {
		t.Fatal(err)
	}
	return p
}

// serveTask puts a task behind p. It reads to the end, and then answers with its name and the number of bytes.
func serveTask(t *testing.T, p *proxy, name string) (Endpoint, *net.TCPListener) {
	task, port := listen(t), listen(t)
	go func() {
		for {
			c, err := task.Accept()
			if err != nil {
				return
			}
			n, _ := io.Copy(io.Discard, c)
			fmt.Fprint(c, name, n)
			c.Close()
		}
	}()
	p.serve(port, func(c *net.TCPConn) { p.admit(c, task.Addr().(*net.TCPAddr).Port) })
	return Endpoint{Address: port.Addr().String(), PortName: "http", Private: true}, task
}

// front gives a listener whose connections p forwards to the endpoints, as those of db.
func front(t *testing.T, p *proxy, endpoints ...Endpoint) *net.TCPListener {
	s, l := p.services["db"], listen(t)
	s.endpoints, s.portNames = map[string][]Endpoint{"http": endpoints}, map[int]string{80: "http"}
	s.listeners[80] = l
	p.serveOutbound(l, s, 80)
	return l
}

func ask(l net.Listener, size int) (string, error) {
	c, err := net.DialTCP("tcp4", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		return "", err
	}
	defer c.Close()
	_, err = c.Write(make([]byte, size))
	err = errors.Join(err, c.CloseWrite())
	answer, err2 := io.ReadAll(c)
	return string(answer), errors.Join(err, err2)
}

var (
	db  = pki.Job{Name: "db", ID: 1, UID: 1000, User: "ada", Node: 1}
	web = pki.Job{Name: "web", ID: 2, UID: 1000, Node: 2}
)

func TestConnectionsAreBalancedAndPassOverATaskThatIsDown(t *testing.T) {
	ca := must(pki.NewAuthority(cluster))
	a, _ := serveTask(t, proxyOf(t, ca, db, Setup{Accept: []string{"web"}}), "a")
	b, task := serveTask(t, proxyOf(t, ca, db, Setup{Accept: []string{"web"}}), "b")
	l := front(t, proxyOf(t, ca, web, Setup{Connect: []string{"db"}}), a, b)
	for _, want := range []string{"a1000000 b1000000", "a1000000 a1000000"} {
		got := []string{must(ask(l, 1e6)), must(ask(l, 1e6))}
		if slices.Sort(got); strings.Join(got, " ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
		task.Close()
	}
}

func TestWhoMayConnect(t *testing.T) {
	ca, foreign := must(pki.NewAuthority(cluster)), must(pki.NewAuthority(cluster))
	bobs := pki.Job{Name: "web", ID: 3, UID: 1001, User: "bob", Node: 2}
	for _, tc := range []struct {
		client, server  pki.Job
		signer          *pki.Authority // of the client
		connect, accept string
		plain           bool
		says            string
	}{
		{web, db, ca, "db", "web", false, "<nil>"},
		{bobs, db, ca, "ada/db", "bob/web", false, "<nil>"},
		{bobs, db, ca, "1000/db", "1001/web", false, "<nil>"},
		{web, db, ca, "db", "api", false, "does not have accept: [web]"},
		{bobs, db, ca, "db", "web", false, "does not have accept: [bob/web]"},
		{web, db, ca, "db", "bob/web", false, "does not have accept: [web]"},
		{web, db, ca, "bob/db", "web", false, "its owner is ada, not bob"},
		{web, db, ca, "ada/db", "web", true, "only a service with network: private"},
		{web, bobs, ca, "db", "1000/web", false, "job web answers there"},
		{web, db, foreign, "db", "web", false, "bad certificate"},
	} {
		server := proxyOf(t, ca, tc.server, Setup{Accept: []string{tc.accept}})
		client := proxyOf(t, tc.signer, tc.client, Setup{Connect: []string{tc.connect}})
		client.identity.authorities = server.identity.authorities
		e, _ := serveTask(t, server, "")
		e.Private = !tc.plain
		l, err := client.reach(client.services["db"], e, 80)
		if err == nil {
			l.socket.Close()
		}
		if !strings.Contains(fmt.Sprint(err), tc.says) {
			t.Errorf("connect %s, accept %s: got %v, want %q", tc.connect, tc.accept, err, tc.says)
		}
	}
}

func TestAJobThatHasLeftItsNodeIsRefused(t *testing.T) {
	p := proxyOf(t, must(pki.NewAuthority(cluster)), db, Setup{Accept: []string{"web"}})
	if err := p.judge(db, web, 80); err != nil {
		t.Errorf("without a daemon: %v", err)
	}
	ours, theirs := net.Pipe()
	defer ours.Close()
	p.daemon = theirs
	go p.talk(theirs)
	go func() {
		for in := json.NewDecoder(ours); ; {
			var r Report
			if in.Decode(&r) != nil {
				return
			}
			if r.Ask != nil {
				_ = json.NewEncoder(ours).Encode(Update{Verdict: &Verdict{Placement: *r.Ask}})
			}
		}
	}()
	for deadline := time.Now().Add(time.Minute); p.judge(db, web, 80) == nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it is still accepted")
		}
	}
	ours.Close()
	if err := p.judge(db, web, 80); err == nil {
		t.Error("the refusal has ended with the daemon")
	}
}

func TestAStreamThatIsCutShortIsReset(t *testing.T) {
	ca := must(pki.NewAuthority(cluster))
	server, port := proxyOf(t, ca, db, Setup{}), listen(t)
	go func() {
		c := must(port.AcceptTCP())
		defer c.Close()
		secure := tls.Server(c, server.identity.config(func(pki.Job) error { return nil }))
		_, _ = secure.Write([]byte("\x00\x00half"))
		_ = c.CloseWrite() // without close_notify
		_, _ = io.Copy(io.Discard, c)
	}()
	client := proxyOf(t, ca, web, Setup{Connect: []string{"db"}})
	if got, err := ask(front(t, client, Endpoint{Address: port.Addr().String(), Private: true}), 1); err == nil {
		t.Errorf("got %q as a complete stream", got)
	}
}

func TestWhatATaskHasSentIsPassedOnAfterItsEnd(t *testing.T) {
	p, server, l := proxyOf(t, must(pki.NewAuthority(cluster)), web, Setup{Connect: []string{"db"}}), listen(t), listen(t)
	s := p.services["db"]
	s.endpoints, s.portNames = map[string][]Endpoint{"": {{Address: server.Addr().String()}}}, map[int]string{80: ""}
	c := must(net.Dial("tcp4", l.Addr().String()))
	must(c.Write([]byte("last words")))
	c.Close()
	for !hasWaiting(l) {
		time.Sleep(time.Millisecond)
	}
	_ = l.SetDeadline(time.Now()) // as drain does, here before the proxy has had a turn
	p.serveOutbound(l, s, 80)
	_ = server.SetDeadline(time.Now().Add(time.Minute))
	c = must(server.Accept())
	if got := must(io.ReadAll(c)); string(got) != "last words" {
		t.Errorf("got %q", got)
	}
	p.connecting.Wait() // the task's end does not wait for the server to close
	c.Close()
	p.busy.Wait()
}

func TestTheLogNamesAServiceThatHasNeverHadATask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProxy(Setup{Connect: []string{"db"}})
		query := dnsmessage.Message{Questions: []dnsmessage.Question{
			{Name: dnsmessage.MustNewName("db.svc.dc."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET},
		}}
		must(p.answer("udp", must(query.Pack())))
		if len(p.reports) != 1 || !strings.Contains((<-p.reports).Note, "db.svc.dc") {
			t.Error("there is no note about it")
		}
	})
}

func TestPortNumbers(t *testing.T) {
	got := portNames([]Endpoint{
		{Address: "n1:61001", PortName: "http", Port: 80},
		{Address: "n1:61002", PortName: "admin"},
		{Address: "n2:61002", PortName: "http", Port: 80},
		{Address: "n2:61003", PortName: "admin"},
	})
	if want := map[int]string{80: "http", 61001: "http", 61003: "admin"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
