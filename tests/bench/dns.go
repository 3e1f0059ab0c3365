package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/miekg/dns"
)

const dnsService = "bench-dns"

// dnsAnswers measures queries to the resolver of node 1's sandboxes, beside an echo of the same bytes over UDP.
func dnsAnswers(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		return nil
	}
	resolver, err := sandboxResolver(b)
	if err != nil {
		return err
	}
	register, err := os.OpenFile(b.cluster.Mount(1)+"/svc/.dc/register", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, register.Close()) }()
	if _, err := fmt.Fprintf(register, "%[1]s 1\n%[1]s 2\n%[1]s 3\n", dnsService); err != nil {
		return err
	}
	echo, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer echo.Close()
	go func() {
		for buf := make([]byte, dns.MinMsgSize); ; {
			n, from, err := echo.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = echo.WriteTo(buf[:n], from) // the caller counts a loss
		}
	}()
	for _, load := range []struct {
		what, server string
		kind         uint16
		records      int
	}{
		{"UDP echo of the query", echo.LocalAddr().String(), dns.TypeA, 0},
		{"A record", resolver, dns.TypeA, 1},
		{"three SRV records", resolver, dns.TypeSRV, 3},
	} {
		b.table.rate("dns", load.what, 1, measure(ctx, 1, b.time, func(ctx context.Context, _, _ int) error {
			reply, err := dns.ExchangeContext(ctx, new(dns.Msg).SetQuestion(dnsService+".svc.dc.", load.kind),
				load.server)
			if err == nil && len(reply.Answer) != load.records {
				err = fmt.Errorf("%d records, not %d", len(reply.Answer), load.records)
			}
			return err
		}))
	}
	return nil
}

// sandboxResolver runs a task on node 1 to learn the first name server of its resolv.conf.
func sandboxResolver(b *bench) (string, error) {
	line, _, err := b.runJob(1, "constraints: [node == n1]\ncommand: head -n 1 /etc/resolv.conf\n")
	if err != nil {
		return "", err
	}
	ip, ok := strings.CutPrefix(strings.TrimSpace(line), "nameserver 127.")
	if !ok || strings.HasPrefix(ip, "0.") { // a node's resolver is never in 127.0.0.0/16, and the host's may be
		return "", fmt.Errorf("a task's resolv.conf begins with %q, which is not its node's resolver", line)
	}
	return "127." + ip + ":53", nil
}
