package network

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/srv/pki"
)

// The test binary is also the shim and the proxy.
func TestMain(m *testing.M) {
	if os.Args[0] == "dc-shim" {
		syscall.Exit(shim.Main()) // os.Exit would sleep under the race detector
	}
	goleak.VerifyTestMain(m)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A rig is a node on which the service db is a listener of the test, with the port 80 in its spec.
type rig struct {
	*testing.T
	driver *driver.Driver
	db     *net.TCPListener
	signed atomic.Int32
	secure bool                        // db is listed as private
	tell   chan func([]proxy.Endpoint) // of the first task's proxy

	resolverFile string
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, driver: must(driver.New(driver.Config{Dir: t.TempDir(), Shim: []string{"/proc/self/exe"}}))}
	if r.driver.Labels()[jobspec.SandboxLabel] != "true" {
		r.driver.Close()
		t.Skip("needs a sandbox")
	}
	r.tell = make(chan func([]proxy.Endpoint), 1)
	r.db = must(net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	_ = r.db.SetDeadline(time.Now().Add(time.Minute))
	conf := must(os.CreateTemp("", "resolv.conf")) // the proxy could not enter t.TempDir
	must(0, cmp.Or(conf.Chmod(0o644), conf.Close()))
	r.resolverFile = conf.Name()
	t.Cleanup(func() { os.Remove(r.resolverFile) })
	ca := must(pki.NewAuthority("c1"))
	authority, _, _ := ca.Marshal()
	networks := New(context.Background(), Config{
		Cluster: "c1", Host: "127.0.0.1", ResolverFile: r.resolverFile,
		Sign: func(_ context.Context, job uint64, csr []byte) ([]byte, [][]byte, error) {
			r.signed.Add(1)
			cert, err := ca.IssueJob(csr, pki.Job{Name: "web", ID: job, Node: 1}, time.Now())
			return cert, [][]byte{authority}, err
		},
		Renewed: func() <-chan struct{} { return nil }, ClockOffset: func() time.Duration { return 0 },
		Watch: func(_ context.Context, _ string, tell func([]proxy.Endpoint)) {
			tell([]proxy.Endpoint{{Address: r.db.Addr().String(), Port: 80, Private: r.secure}})
			select {
			case r.tell <- tell:
			default:
			}
		},
		Note: func(_ *driver.Task, text string, _ *pki.Job) { t.Log(text) },
	})
	r.driver.Extend(networks.Extension())
	t.Cleanup(func() {
		for _, p := range r.driver.Running() {
			p.Abort()
			<-p.Done()
		}
		networks.Close()
		r.driver.Close()
		r.db.Close()
	})
	return r
}

func (r *rig) start(task uint32, script string) *driver.Process {
	text := []byte("#!/bin/bash\n#dc network=private connect=db\n" + script)
	p := must(r.driver.Start(r.Context(), &driver.Task{
		Attempt: &work.Attempt{Job: 1, Task: task, Number: 1}, Job: "web", Owner: &work.Owner{Uid: 1000, Gid: 1000},
		Text: text, Spec: must(jobspec.Parse(text)),
	}))
	p.Order(shim.Order{Deadline: shim.Now() + time.Minute})
	return p
}

func TestATaskReachesItsServicesAndNothingElse(t *testing.T) {
	r := newRig(t)
	for task := range uint32(2) {
		p := r.start(task, fmt.Sprintf(`exec 2>&1
			until echo hello > /dev/tcp/db.svc.dc/80; do sleep 0.1; done 2> /dev/null
			for to in db.svc.dc/81 other.svc.dc/80 127.0.0.1/%d; do : > /dev/tcp/$to && echo reached $to; done`,
			r.db.Addr().(*net.TCPAddr).Port))
		<-p.Done()
		out, _, _, err := p.Output(0, 0, 1<<16)
		if got := string(out); err != nil || strings.Contains(got, "reached") || !strings.Contains(got, "refused") {
			t.Fatalf("%+v, %v; the task printed:\n%s", p.Exit(), err, got)
		}
		c := must(r.db.Accept())
		if got, err := io.ReadAll(c); string(got) != "hello\n" || err != nil {
			t.Errorf("the service got %q, %v", got, err)
		}
		c.Close()
	}
	if n := r.signed.Load(); n != 1 {
		t.Errorf("two tasks of a job asked for %d certificates", n)
	}
}

func TestATaskIsNotDoneWhileItsConnectionWaitsForAServer(t *testing.T) {
	r := newRig(t)
	r.secure = true
	began := time.Now()
	p := r.start(0, "until echo hello > /dev/tcp/db.svc.dc/80; do sleep 0.1; done")
	stalled := must(r.db.Accept()) // it never answers the handshake
	defer stalled.Close()
	for deadline := time.Now().Add(time.Minute); p.ShimPID() != 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the task does not exit")
		}
	}
	select {
	case <-p.Done():
		if time.Since(began) < settleTimeout {
			t.Error("it is done, so a server would refuse its connection")
		}
	case <-time.After(200 * time.Millisecond):
	}
	(<-r.tell)([]proxy.Endpoint{{Address: r.db.Addr().String(), Port: 80}})
	stalled.Close()
	if <-p.Done(); p.Exit().Code != 0 || p.Exit().Cause != shim.Itself {
		t.Errorf("it ended with %+v", p.Exit())
	}
}

func TestATaskFailsWithItsProxy(t *testing.T) {
	r := newRig(t)
	p := r.start(0, "sleep 100")
	<-p.Started()
	<-r.tell                 // so the daemon has dialled first
	c := must(p.DialProxy()) // the proxy takes this for a new daemon, and hangs up on the old one
	defer c.Close()
	if <-p.Done(); p.Exit().Cause != shim.Failed || !strings.Contains(p.Exit().Reason, "proxy") {
		t.Errorf("it ended with %+v", p.Exit())
	}
}
