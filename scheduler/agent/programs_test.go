package agent

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// withSidecar is a task of a migration and a sidecar, whose checks fail while they are told to.
type withSidecar struct {
	Process
	task          *driver.Task
	pid           atomic.Int64
	states        atomic.Pointer[shim.ProgramStates]
	unready, dead atomic.Bool
	orders        chan shim.Order
}

func (p *withSidecar) Task() *driver.Task                 { return p.task }
func (p *withSidecar) PID() int                           { return int(p.pid.Load()) }
func (*withSidecar) Note() string                         { return "" }
func (p *withSidecar) Order(o shim.Order)                 { p.orders <- o }
func (p *withSidecar) ProgramStates() *shim.ProgramStates { return p.states.Load() }
func (*withSidecar) ProgramsChanged() <-chan struct{}     { return nil }

func (p *withSidecar) Exec(_ context.Context, e *work.Exec, emit func(*work.ExecOutput) error) error {
	failing := map[string]bool{"ready": p.unready.Load(), "alive": p.dead.Load()}
	if e.Program != "proxy" || failing[e.Command[0]] {
		return emit(&work.ExecOutput{Exit: new(int32(1))})
	}
	return nil
}

// followSidecar calls test with a function that sets the states, lets some seconds pass and returns the last report.
func followSidecar(t *testing.T, adopted bool, test func(*withSidecar, func(...shim.ProgramState) string)) {
	synctest.Test(t, func(t *testing.T) {
		spec, err := jobspec.Parse([]byte(`{type: service, preemptible: true, command: a,
			before: {name: migrate, command: b}, sidecars: {name: proxy, command: c,
			health: {command: [ready], interval: 1s, failures: 1},
			live: {command: [alive], interval: 1s, failures: 1}}}`))
		if err != nil {
			t.Fatal(err)
		}
		p, a := &withSidecar{task: &driver.Task{Spec: spec}, orders: make(chan shim.Order, 9)}, &Agent{}
		s := &steering{task: &task{agent: a, attempt: &work.Attempt{}, process: p}}
		s.order.as = &work.Assignment{}
		ctx, stop := context.WithCancel(t.Context())
		var checks sync.WaitGroup
		defer checks.Wait()
		defer stop()
		test(p, func(states ...shim.ProgramState) (report string) {
			if states != nil {
				p.states.Store(&shim.ProgramStates{Each: states})
				s.followStart(ctx, &checks, adopted)
				adopted = false
			}
			time.Sleep(3 * time.Second)
			a.mu.Lock()
			defer a.mu.Unlock()
			for _, o := range a.outcomes {
				report += fmt.Sprintf("%t %s;", o.Ready, o.Reason)
			}
			a.outcomes = nil
			return report
		})
	})
}

var (
	migrated     = shim.ProgramState{Phase: shim.ProgramSucceeded}
	proxyRunning = shim.ProgramState{Phase: shim.ProgramRunning, PID: 5}
)

func TestATaskIsReadyOnlyWithItsSidecars(t *testing.T) {
	followSidecar(t, false, func(p *withSidecar, step func(...shim.ProgramState) string) {
		check := func(got, want string) {
			t.Helper()
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		check(step(shim.ProgramState{Phase: shim.ProgramRunning, PID: 4}, shim.ProgramState{}),
			"false before migrate is running;")
		p.pid.Store(6)
		check(step(migrated, proxyRunning), "false sidecar proxy: not ready yet;true ;")
		p.unready.Store(true)
		check(step(), "false sidecar proxy: not ready: exit status 1;")
		p.unready.Store(false)
		check(step(), "true ;")
		p.dead.Store(true)
		check(step(), "false sidecar proxy: its liveness check failed 1 times: exit status 1;")
		if len(p.orders) != 1 || (<-p.orders).Program != "proxy" {
			t.Error("the liveness check has not restarted just the sidecar, once")
		}
		p.dead.Store(false)
		check(step(migrated, shim.ProgramState{Phase: shim.ProgramRestarting, Reason: "why"}),
			"false sidecar proxy has ended: why;")
		check(step(migrated, shim.ProgramState{Phase: shim.ProgramRunning, PID: 7, Restarts: 1}),
			"false sidecar proxy: not ready yet;true ;")
	})
}

func TestATaskThatIsTakenOverStaysReadyWhileItsSidecarIsChecked(t *testing.T) {
	followSidecar(t, true, func(p *withSidecar, step func(...shim.ProgramState) string) {
		p.pid.Store(6)
		if got := step(migrated, proxyRunning); got != "true ;" {
			t.Errorf("got %q", got)
		}
	})
}

func TestTheGRPCCheckPassesOnlyForAServerThatIsServing(t *testing.T) {
	for _, c := range []struct{ body, status, want string }{
		{"\x00\x00\x00\x00\x02\x08\x01", "0", "<nil>"},
		{"\x00\x00\x00\x00\x02\x08\x02", "0", "not serving"},
		{"", "12", "gRPC status 12"},
		{"hello", "", "no gRPC status"},
	} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, c.body)
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", c.status)
		}))
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
		err := probeGRPC(t.Context(), &http.Transport{DisableKeepAlives: true}, server.Listener.Addr().String())
		if server.Close(); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("got %v, want %s", err, c.want)
		}
	}
}
