package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// nginxConf takes the number of workers, a directory, and the content of the section http.
const nginxConf = `user root root; daemon off; worker_processes %s; pid %[2]s/pid; events { worker_connections 4096; }
http { keepalive_requests 1000000000; client_body_temp_path %[2]s; proxy_temp_path %[2]s; fastcgi_temp_path %[2]s;
uwsgi_temp_path %[2]s; scgi_temp_path %[2]s; %s }`

// nginxProxy does what the ingress does. It takes a directory, the task's address and its own.
const nginxProxy = `access_log %s/access.log combined buffer=64k;
upstream task { server %s; keepalive 256; keepalive_requests 1000000000; }
server { listen %s reuseport; location / { proxy_pass http://task; proxy_http_version 1.1;
proxy_set_header Connection ""; proxy_set_header Host $http_host;
proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Proto $scheme; } }`

// ingressRates: requests a second through the ingress, and through nginx as a proxy for the same task. The task is an
// nginx that answers with 1 KiB, and wrk keeps 64 connections busy.
func ingressRates(ctx context.Context, b *bench) error {
	for _, program := range []string{"nginx", "wrk"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			fmt.Fprintln(os.Stderr, "bench: the section ingress needs root, nginx and wrk")
			return nil
		}
	}
	mount := b.cluster.Mount(1)
	dcctl := func(args ...string) error {
		cmd := exec.Command(filepath.Join(b.bin, "dcctl"), append([]string{"--mount", mount}, args...)...)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", cmd, err, out)
		}
		return nil
	}
	firstOf := func(service string) (string, error) {
		text, err := os.ReadFile(filepath.Join(mount, "svc/_wait", service))
		address, _, _ := strings.Cut(string(text), " ")
		return address, err
	}
	name := fmt.Sprintf("origin%d", os.Getpid())
	origin := fmt.Sprintf(nginxConf, "1", "/tmp",
		"access_log off; server { listen ADDRESS; return 200 "+strings.Repeat("x", 1024)+"; }")
	spec := fmt.Appendf(nil, "name: %s\ntype: service\nports: {http: 0}\ningress: bench.example\nhealth: {tcp: http}\n"+
		"cpu: 1\nenv: {CONF: %q}\ncommand: echo \"$CONF\" | sed s/ADDRESS/$DC_ADDRESS:$PORT_HTTP/ > conf; "+
		"exec nginx -e stderr -g 'master_process off;' -c $PWD/conf\n", name, origin)
	if err := write(filepath.Join(mount, "jobs/new"), spec); err != nil {
		return err
	}
	defer func() { _ = dcctl("job", "kill", name) }()
	task, err := firstOf(name)
	if err != nil {
		return err
	}
	defer func() { _ = dcctl("ingress", "stop") }()
	if err := dcctl("ingress", "start", "--port=0", "--no-tls"); err != nil {
		return err
	}
	ours, err := firstOf("ingress")
	if err != nil {
		return err
	}
	theirs, stop, err := startNginx(ctx, b.tmp, task)
	if err != nil {
		return err
	}
	defer stop()
	const rounds = 3
	var rates [2][rounds]float64
	for i := range 2 * rounds {
		if rates[i%2][i/2], err = wrk(ctx, []string{ours, theirs}[i%2], b.time); err != nil {
			return err
		}
	}
	median := func(i int) float64 { return slices.Sorted(slices.Values(rates[i][:]))[rounds/2] }
	b.table.figure("ingress", "requests a second, dc-ingress", fmt.Sprintf("%.0f", median(0)), "")
	b.table.figure("ingress", "requests a second, nginx", fmt.Sprintf("%.0f", median(1)), "")
	b.table.figure("ingress", "ratio", fmt.Sprintf("%.2f", median(0)/median(1)), "")
	return nil
}

func startNginx(ctx context.Context, dir, task string) (address string, stop func(), _ error) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	l.Close()
	address, conf := l.Addr().String(), filepath.Join(dir, "nginx.conf")
	text := fmt.Appendf(nil, nginxConf, "auto", dir, fmt.Sprintf(nginxProxy, dir, task, address))
	if err := os.WriteFile(conf, text, 0o644); err != nil {
		return "", nil, err
	}
	cmd := exec.Command("nginx", "-e", "stderr", "-c", conf)
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return "", nil, err
	}
	stop = func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
	for range 100 {
		var c net.Conn
		if c, err = net.Dial("tcp4", address); err == nil {
			return address, stop, c.Close()
		}
		_ = sleep(ctx, 50*time.Millisecond)
	}
	stop()
	return "", nil, fmt.Errorf("nginx does not listen: %w", err)
}

var wrkRate = regexp.MustCompile(`Requests/sec:\s*([0-9.]+)`)

func wrk(ctx context.Context, address string, d time.Duration) (float64, error) {
	out, err := exec.CommandContext(ctx, "wrk", "-t1", "-c64", fmt.Sprintf("-d%ds", max(1, int(d.Seconds()))),
		"-H", "Host: bench.example", "http://"+address+"/").CombinedOutput()
	found := wrkRate.FindSubmatch(out)
	failed := strings.Contains(string(out), "Non-2xx") || strings.Contains(string(out), "errors")
	if err != nil || found == nil || failed {
		return 0, fmt.Errorf("wrk on %s: %v\n%s", address, err, out)
	}
	return strconv.ParseFloat(string(found[1]), 64)
}
