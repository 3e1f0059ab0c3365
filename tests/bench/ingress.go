package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/tests/bench/internal/delayed"
)

// nginxSpec takes a name, further lines, the number of workers, and the content of the section http. Like the ingress,
// it has no sandbox, and a quarter of a core as its weight.
const nginxSpec = `#!/bin/sh
#dc name=%s type=service host=true cpu=0.25 memory=1G ports=http=0 health.tcp=http health.interval=200ms %s
sed s/ADDRESS/$DC_ADDRESS:$PORT_HTTP/ > conf <<'END'
user root root; daemon off; worker_processes %s; pid pid; events { worker_connections 4096; }
http { keepalive_requests 1000000000; %s }
END
exec nginx -e stderr -p /proc/$$/cwd/ -c conf
`

// nginxProxy does what the ingress does. It takes the task's address.
const nginxProxy = `access_log access.log combined buffer=64k;
upstream task { server %s; keepalive 256; keepalive_requests 1000000000; }
server { listen ADDRESS reuseport; location / { proxy_pass http://task; proxy_http_version 1.1;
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
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), 40*time.Second) // it also cleans up
		defer cancel()
		args = append([]string{"--mount", mount}, args...)
		cmd := exec.CommandContext(bounded, filepath.Join(b.bin, "dcctl"), args...)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", cmd, err, out)
		}
		return nil
	}
	firstOf := func(service string) (string, error) {
		text, err := os.ReadFile(filepath.Join(mount, "svc", service))
		address, _, _ := strings.Cut(string(text), " ")
		return address, err
	}
	startNginx := func(name, keys, workers, conf string) (string, error) {
		file := filepath.Join(b.tmp, name)
		if err := os.WriteFile(file, fmt.Appendf(nil, nginxSpec, name, keys, workers, conf), 0o644); err != nil {
			return "", err
		}
		if err := dcctl("job", "run", "--wait", file); err != nil {
			return "", err
		}
		return firstOf(name)
	}
	origin, proxy := fmt.Sprint("origin", os.Getpid()), fmt.Sprint("proxy", os.Getpid())
	defer func() { _, _, _ = dcctl("ingress", "stop"), dcctl("job", "kill", origin), dcctl("job", "kill", proxy) }()
	task, err := startNginx(origin, "ingress=bench.example", "1",
		"access_log off; server { listen ADDRESS; return 200 "+strings.Repeat("x", 1024)+"; }")
	if err != nil {
		return err
	}
	theirs, err := startNginx(proxy, "", "auto", fmt.Sprintf(nginxProxy, task))
	if err != nil {
		return err
	}
	if err := dcctl("ingress", "start", "--port=0", "--no-tls"); err != nil {
		return err
	}
	ours, err := firstOf("ingress")
	if err != nil {
		return err
	}
	if err := delayed.Add(task); err != nil { // as if the task were on another node than the proxies
		return err
	}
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
