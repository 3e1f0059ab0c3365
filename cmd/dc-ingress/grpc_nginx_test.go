package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/scheduler/driver/proxy"
	"missingos/tests/need"
)

const nginxGRPCConfig = `daemon off; pid pid; events {}
http {
	access_log off; client_max_body_size 0; keepalive_requests 1000000000;
	client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
	upstream tasks { %s keepalive 16; }
	server { listen unix:%s/s http2; location / { grpc_pass grpc://tasks; grpc_set_header Host $host; } }
}`

// A front is the ingress or nginx.
type front struct {
	caller
	list func(...*grpcTask)
}

func (r *rig) ingressFront(tasks ...*grpcTask) front {
	f := front{r.caller(r.plain, "a"), func(tasks ...*grpcTask) {
		var endpoints []proxy.Endpoint
		for _, task := range tasks {
			endpoints = append(endpoints, task.Endpoint)
		}
		r.set(routeTo("a", "/", endpoints...))
	}}
	f.list(tasks...)
	return f
}

func (r *rig) nginxFront(tasks ...*grpcTask) front {
	if _, err := exec.LookPath("nginx"); err != nil {
		need.Missing(r.T, "nginx")
	}
	dir := must(os.MkdirTemp("", "nginx")) // TempDir's path may be too long for a socket
	configure := func(tasks ...*grpcTask) {
		var servers string
		for _, task := range tasks {
			servers += "server " + task.Address + "; "
		}
		must(0, os.WriteFile(dir+"/conf", fmt.Appendf(nil, nginxGRPCConfig, servers, dir), 0o600))
	}
	configure(tasks...)
	cmd := exec.CommandContext(r.Context(), "nginx", "-p", dir, "-c", "conf", "-e", "stderr")
	cmd.Stderr, cmd.Cancel = r.Output(), func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	must(0, cmd.Start())
	r.Cleanup(func() { _, _ = cmd.Wait(), os.RemoveAll(dir) })
	r.await("nginx runs", func() bool { _, err := os.Stat(dir + "/pid"); return err == nil })
	return front{r.caller("unix://"+dir+"/s", "a"), func(tasks ...*grpcTask) {
		configure(tasks...)
		must(0, cmd.Process.Signal(syscall.SIGHUP))
	}}
}

func (r *rig) await(what string, done func() bool) {
	r.Helper()
	for end := time.Now().Add(2 * time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			r.Fatal("still not true: ", what)
		}
	}
}

func TestCallsPassAsThroughNginx(t *testing.T) {
	r := newRig(t)
	task := r.grpcTask()
	own := regexp.MustCompile(`content-length:\[0\] | (date|server):\[[^\]]*\]`) // headers that nginx adds
	want := own.ReplaceAllString(strings.Join(r.nginxFront(task).converse(task), "\n"), "")
	if got := strings.Join(r.ingressFront(task).converse(task), "\n"); got != want {
		t.Errorf("ingress:\n%s\n\nnginx:\n%s", got, want)
	}
}

// rollUnderLoad replaces two tasks in turn. It tells what the stream that is open on each sees, and counts unary calls.
func (r *rig) rollUnderLoad(start func(...*grpcTask) front) (streams []string, made, failed, served int64) {
	tasks := []*grpcTask{r.grpcTask(), r.grpcTask(), r.grpcTask(), r.grpcTask()}
	f := start(tasks[:2]...)
	open := map[*grpcTask]stream{}
	for range 2 {
		s := f.open("Echo")
		r.want(s.ask("before"), "before")
		for _, task := range tasks {
			if _, ok := open[task]; !ok && task.calls.Load() == 1 {
				open[task] = s
			}
		}
	}
	if len(open) != 2 {
		r.Fatal("both streams are on one task")
	}
	var load sync.WaitGroup
	var stop atomic.Bool
	var calls, failures atomic.Int64
	for range 4 {
		load.Go(func() {
			for ; !stop.Load(); calls.Add(1) {
				if got := f.unary("Echo", "x"); got != "x" {
					r.Log(got)
					failures.Add(1)
				}
			}
		})
	}
	defer load.Wait()
	defer stop.Store(true)
	for i, old := range tasks[:2] {
		f.list(tasks[i+1 : i+3]...)
		r.await("the new task has the load", func() bool {
			before, next := old.calls.Load(), tasks[i+2].calls.Load()
			time.Sleep(500 * time.Millisecond)
			return old.calls.Load() == before && tasks[i+2].calls.Load() > next+10
		})
		go old.GracefulStop()
		streams = append(streams, open[old].ask("while it stops"))
		if i == 0 {
			_ = open[old].CloseSend()
		} else { // its grace is over
			old.Stop()
		}
		code, _, _ := strings.Cut(open[old].next(), ":")
		streams = append(streams, code)
	}
	stop.Store(true)
	load.Wait()
	for _, task := range tasks {
		served += task.calls.Load()
	}
	return streams, calls.Load(), failures.Load(), served - int64(len(open))
}

func TestARollingUpdateFailsNoCallAndKeepsStreamsAsNginxDoes(t *testing.T) {
	r := newRig(t)
	streams, made, failed, served := r.rollUnderLoad(r.ingressFront)
	t.Logf("ingress: %d calls, %d failed, %d served", made, failed, served)
	if failed > 0 || served != made {
		t.Error("a call has failed or was doubled")
	}
	r.want(strings.Join(streams, ","), "while it stops,OK,while it stops,Unavailable")
	// A reload makes nginx close the client's connection, which can fail a call. It resets a stream whose task dies.
	streams, made, failed, served = r.rollUnderLoad(r.nginxFront)
	t.Logf("nginx: %d calls, %d failed, %d served", made, failed, served)
	r.want(strings.Join(streams, ","), "while it stops,OK,while it stops,Internal")
}
