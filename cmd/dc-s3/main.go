// Command dc-s3 serves the directories of /dc/data/s3 as S3 buckets. `dcctl s3 start` runs it as a job.
//
// It is a module of its own, so that its libraries are not dependencies of the other programs.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"missingos/cmd/dc-s3/gateway"
)

var version = "unknown" // set by the Makefile

func main() {
	hostname, _ := os.Hostname()
	cfg := gateway.Config{
		Hosts: []string{"s3.svc.dc", "localhost", hostname},
		Log:   slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	flag.StringVar(&cfg.Mount, "mount", "/dc", "`directory` where /dc is mounted")
	flag.BoolVar(&cfg.NoTLS, "no-tls", false, "serve plain HTTP")
	flag.Func("name", "a further `host` name or address for the certificate; may be repeated", func(name string) error {
		cfg.Hosts = append(cfg.Hosts, name)
		return nil
	})
	address := flag.String("address", "127.0.0.1", "the `address` to listen on")
	port := flag.Int("port", 9000, "the `port` to listen on")
	flag.Usage = func() {
		fmt.Fprintf(os.Stderr, "dc-s3 %s is the S3 endpoint. Run it with `dcctl s3 start`; see dc-s3(7).\n", version)
		flag.PrintDefaults()
	}
	if flag.Parse(); flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	cfg.Hosts = append(cfg.Hosts, *address)
	if err := run(cfg, net.JoinHostPort(*address, strconv.Itoa(*port))); err != nil {
		fmt.Fprintln(os.Stderr, "dc-s3:", err)
		os.Exit(1)
	}
}

func run(cfg gateway.Config, address string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	syscall.Umask(gateway.Umask)
	server, err := gateway.New(cfg)
	if err != nil {
		return err
	}
	listener, err := gateway.Listen(ctx, address)
	if err != nil {
		return err
	}
	cfg.Log.Info("serving S3", "address", listener.Addr(), "tls", !cfg.NoTLS, "version", version)
	return server.Serve(ctx, listener)
}
