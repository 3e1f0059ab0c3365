package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

// source sends zeros to each client. Its arguments are the address and the port to listen on.
const source = `import socket, sys
listener, block = socket.create_server((sys.argv[1], int(sys.argv[2]))), bytes(1 << 20)
while True:
    try:
        with listener.accept()[0] as c:
            while True: c.sendall(block)
    except OSError: pass`

// sink reads from a host and a port for some seconds, and prints MB a second.
const sink = `import socket, sys, time
c, block = socket.create_connection((sys.argv[1], int(sys.argv[2]))), bytearray(1 << 20)
c.recv_into(block)
got, begin = 0, time.monotonic()
while time.monotonic() - begin < float(sys.argv[3]): got += c.recv_into(block) or sys.exit("the stream has ended")
print(round(got / (time.monotonic() - begin) / 1e6))`

// privateNetworks: what `network: private` adds to a task's start, and what one connection carries, beside the same
// two programs with a pair of plain TLS proxies between them.
func privateNetworks(ctx context.Context, b *bench) error {
	if os.Geteuid() != 0 {
		return nil
	}
	name := fmt.Sprintf("source%d", os.Getpid())
	jobs := filepath.Join(b.cluster.Mount(1), "jobs")
	spec := fmt.Appendf(nil,
		"name: %s\ntype: service\nconstraints: [node == n2]\nnetwork: private\nports: {data: 8000}\n"+
			"accept: [bench%dx0]\nhealth: {tcp: data}\ncommand: [python3, -c, %q, 127.0.0.1, '8000']\n",
		name, os.Getpid(), source)
	if err := write(filepath.Join(jobs, "new"), spec); err != nil {
		return err
	}
	defer func() {
		_ = write(filepath.Join(jobs, name, "ctl"), []byte("kill\n"))
		_, _ = os.ReadFile(filepath.Join(jobs, name, "wait"))
		_ = os.Remove(filepath.Join(jobs, name))
	}()
	if _, err := os.ReadFile(filepath.Join(jobs, "../svc/_wait", name)); err != nil {
		return err
	}
	private := fmt.Sprintf("network: private\nconnect: [%s]\n", name)
	if err := b.taskStarts(ctx, "task running", private, "[date, +%s%N]"); err != nil {
		return err
	}
	// A task begins before its proxy is ready and has a certificate. The answer to its first query waits for both.
	resolve := fmt.Sprintf("getent ahostsv4 %s.svc.dc > /dev/null && date +%%s%%N", name)
	if err := b.taskStarts(ctx, "name resolved", private, resolve); err != nil {
		return err
	}
	return b.privateThroughput(ctx, private, name)
}

// taskStarts measures the time until a command reads the clock. It alternates between the two kinds of network, so that
// both meet the same load.
func (b *bench) taskStarts(ctx context.Context, what, private, command string) error {
	rounds := max(5, int(b.time/(40*time.Millisecond)))
	var started [2]result
	for i := 0; i < 2*rounds && sleep(ctx, 20*time.Millisecond) == nil; i++ {
		begin := time.Now()
		printed, _, err := b.runJob(1+i, []string{"", private}[i%2]+"command: "+command)
		if err != nil {
			return err
		}
		var ns int64
		if _, err := fmt.Sscan(printed, &ns); err != nil {
			return fmt.Errorf("a job printed %q: %w", printed, err)
		}
		started[i%2].add(time.Unix(0, ns).Sub(begin))
	}
	b.table.rate("network", "spec written to "+what+", host", 1, started[0])
	b.table.rate("network", "spec written to "+what+", private", 1, started[1])
	added := started[1].percentile(0.5) - started[0].percentile(0.5)
	b.table.figure("network", "added to the median, ms", fmt.Sprintf("%.1f", added.Seconds()*1000), "")
	return nil
}

// privateThroughput alternates between a private connection to a service and plain TLS, and prints their medians.
func (b *bench) privateThroughput(ctx context.Context, private, service string) error {
	const rounds = 3
	seconds := fmt.Sprint(b.time.Seconds())
	spec := private + fmt.Sprintf(
		"constraints: [node == n3]\ncommand: [python3, -c, %q, %s.svc.dc, '8000', %q]", sink, service, seconds)
	var ours, plain [rounds]float64
	for i := range rounds {
		first, _, err := b.runJob(0, spec)
		if err != nil {
			return err
		}
		second, err := plainTLS(ctx, seconds)
		if err != nil {
			return err
		}
		if _, err := fmt.Sscan(first+" "+second, &ours[i], &plain[i]); err != nil {
			return fmt.Errorf("the sinks printed %q and %q: %w", first, second, err)
		}
	}
	slices.Sort(ours[:])
	slices.Sort(plain[:])
	share := fmt.Sprintf("%.0f%% of plain TLS", 100*ours[rounds/2]/plain[rounds/2])
	b.table.figure("network", "one private connection, MB", fmt.Sprintf("%.0f", ours[rounds/2]), share)
	b.table.figure("network", "through two plain TLS proxies, MB", fmt.Sprintf("%.0f", plain[rounds/2]), "")
	return nil
}

// plainTLS runs source and sink on the loopback, with one proxy that encrypts and one that decrypts between them.
func plainTLS(ctx context.Context, seconds string) (rate string, err error) {
	_, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return "", err
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, InsecureSkipVerify: true,
	}
	var listeners [3]net.Listener // for the source, and of the server's and the client's proxy
	for i := range listeners {
		if listeners[i], err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			return "", err
		}
		defer listeners[i].Close()
	}
	port := func(i int) string { return fmt.Sprint(listeners[i].Addr().(*net.TCPAddr).Port) }
	listeners[0].Close()
	server := exec.CommandContext(ctx, "python3", "-c", source, "127.0.0.1", port(0))
	if err := server.Start(); err != nil {
		return "", err
	}
	defer func() { _, _ = server.Process.Kill(), server.Wait() }()
	upstream, err := net.Dial("tcp", "127.0.0.1:"+port(0))
	for begin := time.Now(); err != nil; upstream, err = net.Dial("tcp", "127.0.0.1:"+port(0)) {
		if sleep(ctx, 20*time.Millisecond) != nil || time.Since(begin) > 30*time.Second {
			return "", errors.Join(err, ctx.Err())
		}
	}
	go copyToClient(tls.NewListener(listeners[1], config), upstream)
	secure, err := tls.Dial("tcp", "127.0.0.1:"+port(1), config)
	if err != nil {
		return "", err
	}
	go copyToClient(listeners[2], secure)
	out, err := exec.CommandContext(ctx, "python3", "-c", sink, "127.0.0.1", port(2), seconds).Output()
	return string(out), err
}

func copyToClient(l net.Listener, from net.Conn) {
	defer from.Close()
	if to, err := l.Accept(); err == nil {
		defer to.Close()
		_, _ = io.Copy(to, from)
	}
}
