// Command dc-s3 serves the directories of /dc/data/s3 as S3 buckets. `dcctl s3 start` runs it as a job.
//
// It is a module of its own, so that its libraries are not dependencies of the other programs.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/cmd/dc-s3/gateway"
	"missingos/srv/dc/privilege"
)

var version = "unknown" // set by the Makefile

func main() {
	hostname, _ := os.Hostname()
	cfg := gateway.Config{
		Hosts: []string{"s3.svc.dc"}, OtherNames: []string{"localhost", hostname},
		Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	flag.StringVar(&cfg.Mount, "mount", "/dc", "`directory` where /dc is mounted")
	flag.BoolVar(&cfg.NoTLS, "no-tls", false, "serve plain HTTP")
	flag.Func("name", "a further `host` name or address of the endpoint; may be repeated", func(name string) error {
		cfg.OtherNames = append(cfg.OtherNames, name)
		return nil
	})
	flag.Func("domain", "a `host` name below which all names are buckets; may be repeated", func(name string) error {
		cfg.Hosts = append(cfg.Hosts, name)
		return nil
	})
	flag.Int64Var(&cfg.MD5UpToBytes, "md5-up-to", 0, "the `bytes` up to which an ETag is an MD5 (default 32 MiB)")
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
	if os.Getenv(serverVariable) != "" {
		return serve(ctx, cfg)
	}
	listener, err := gateway.Listen(ctx, address) // a low port needs a capability
	if err != nil {
		return err
	}
	shared, err := listener.(*net.TCPListener).File()
	control := listenForDaemon(cfg.Log)
	kept := uint32(keptCapabilities)
	if portOf(listener) < firstFreePort { // for the floating addresses
		kept |= 1 << unix.CAP_NET_BIND_SERVICE
	}
	if err := cmp.Or(err, listener.Close(), privilege.Keep(kept)); err != nil {
		return err
	}
	return supervise(ctx, sockets{shared, control}, cfg.Log)
}

// serve is the confined process, which alone reads requests.
func serve(ctx context.Context, cfg gateway.Config) error {
	syscall.Umask(gateway.Umask)
	_ = os.WriteFile("/proc/self/comm", []byte("dc-s3"), 0) // otherwise ps shows it as exe
	inherited, reporter := os.NewFile(listenerFD, "listener"), os.NewFile(reportFD, "reports")
	report := func() { _, _ = reporter.Write([]byte{0}) } // if the supervisor is gone, this process is killed
	listener, err1 := net.FileListener(inherited)
	mounts, err2 := unix.Open("/proc/self/mountinfo", unix.O_RDONLY, 0)
	if err := cmp.Or(err1, err2, inherited.Close()); err != nil {
		return err
	}
	if err := confine(cfg.Mount, portOf(listener)); err != nil {
		return err
	}
	addresses := newFloatingAddresses(listener)
	cfg.ShutOut, cfg.Floating = sync.OnceFunc(report), addresses.names
	server, err := gateway.New(cfg)
	if err != nil {
		return err
	}
	report()
	go func() { // it ends with the process
		for {
			server.CheckAccess()
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(mounts), Events: unix.POLLPRI}}, -1)
		}
	}()
	if os.Getenv(serverVariable) == withControl {
		control, err := net.FileListener(os.NewFile(controlFD, "control"))
		if err != nil {
			return err
		}
		go addresses.follow(ctx, control, cfg.Log)
	}
	go server.SweepUploads(ctx) // it may be cut off at any point
	cfg.Log.Info("serving S3", "address", listener.Addr(), "tls", !cfg.NoTLS, "version", version)
	return server.Serve(ctx, addresses.listener)
}

func portOf(l net.Listener) uint16 { return l.Addr().(*net.TCPAddr).AddrPort().Port() }
