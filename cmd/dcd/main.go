// Command dcd is the daemon that makes a machine a node of the cluster.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"

	"missingos/fs/keeper"
	"missingos/srv/backup/store"
	"missingos/srv/dc/units"
	"missingos/srv/node"
)

const defaultDir = "/var/lib/dc"

func main() {
	if len(os.Args) > 1 && os.Args[1] == "shim" { // a task's own process, started by the daemon: nothing else may run in it before
		os.Exit(keeper.ShimMain())
	}
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

func run(args []string, stdout, stderr io.Writer) int {
	if len(args) == 0 {
		fmt.Fprint(stderr, usage)
		return 2
	}
	ctx, stop := untilSignal()
	defer stop()
	var err error
	switch verb, rest := args[0], args[1:]; verb {
	case "init":
		err = initNode(ctx, rest, stdout, stderr)
	case "join":
		err = join(ctx, rest, stdout, stderr)
	case "run":
		err = serve(ctx, rest, stderr)
	case "accept-rollback":
		err = acceptRollback(rest, stderr)
	case "restore":
		err = store.AbandonIfStuck(ctx, func() error { return restoreNode(ctx, rest, stdout, stderr) })
	case "recover":
		err = store.AbandonIfStuck(ctx, func() error { return recoverCluster(ctx, rest, stdout, stderr) })
	case "reset-admin":
		err = resetAdmin(rest, stderr)
	case "cleanup":
		err = cleanup(rest, stderr)
	case "version", "--version":
		fmt.Fprintf(stdout, "dcd %s (%s)\n", node.Version, node.Commit)
	case "help", "-h", "-help", "--help":
		fmt.Fprint(stdout, usage)
	default:
		err = usageError{fmt.Errorf("unknown command %q", verb)}
	}
	if err == nil || errors.Is(err, flag.ErrHelp) {
		return 0
	}
	status := 1
	fmt.Fprintf(stderr, "dcd: %v\n", err)
	if errors.As(err, new(usageError)) {
		fmt.Fprintln(stderr, `Run "dcd help" for usage.`)
		status = 2
	}
	if args[0] == "run" {
		return reportFailure(err, status)
	}
	return status
}

type usageError struct{ error }

// flags are what all verbs share.
type flags struct {
	*flag.FlagSet
	dir, listen, advertise, name, mount, token string
}

func newFlags(verb string, stderr io.Writer) *flags {
	f := &flags{FlagSet: flag.NewFlagSet("dcd "+verb, flag.ContinueOnError)}
	f.SetOutput(stderr)
	f.Usage = func() { fmt.Fprint(stderr, usage) }
	f.StringVar(&f.dir, "dir", defaultDir, "the node's directory")
	f.StringVar(&f.listen, "listen", "", "host:port for other nodes")
	f.Func("advertise", "host:port that other nodes dial", f.setAdvertise)
	f.StringVar(&f.mount, "mount", "", "where to mount the tree")
	return f
}

// lookupEnv is replaced by the test that lists the flags.
var lookupEnv = os.LookupEnv

// variableOf returns the environment variable that stands in for a flag.
func variableOf(flag string) string {
	return "DCD_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// parse takes flags over environment.
func (f *flags) parse(args []string) error {
	units.ExtendFlags(f.FlagSet)
	if err := f.FlagSet.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return err
		}
		return usageError{err}
	}
	if f.NArg() > 0 {
		return usageError{fmt.Errorf("unexpected argument %q", f.Arg(0))}
	}
	given := map[string]bool{}
	f.Visit(func(fl *flag.Flag) { given[fl.Name] = true })
	var err error
	f.VisitAll(func(fl *flag.Flag) {
		key := variableOf(fl.Name)
		if v, ok := lookupEnv(key); ok && !given[fl.Name] && err == nil {
			if serr := f.Set(fl.Name, v); serr != nil {
				err = usageError{fmt.Errorf("%s: %w", key, serr)}
			}
		}
	})
	return err
}

func acceptRollback(args []string, stderr io.Writer) error {
	f := newFlags("accept-rollback", stderr)
	if err := f.parse(args); err != nil {
		return err
	}
	groups, err := node.AcceptRollback(f.dir)
	if err != nil {
		return err
	}
	fmt.Fprintf(stderr, "the old replicas of %s will vote again; writes that only their lost state had are gone\n"+
		"start the node with: dcd run --dir %s\n", strings.Join(groups, ", "), f.dir)
	return nil
}

func serve(ctx context.Context, args []string, stderr io.Writer) error {
	f := newFlags("run", stderr)
	noMount := f.Bool("no-mount", false, "run without a tree")
	metrics := f.String("metrics", "", "host:port for Prometheus metrics")
	poll := f.Bool("poll", true, "let poll, select and epoll wait for streams")
	pprof := f.Bool("pprof", true, "serve /debug/pprof/ at the address of --metrics")
	reserve := f.String("reserve", "", "bytes of the disk to leave free, such as 500M; default: 5% of it")
	deadAfter := f.Duration("dead-after", 0, "how long a silent node keeps its replicas; default 5m")
	compareEvery := f.Duration("compare-every", 0, "how often replicas are scrubbed and, if written to, compared; default 1h, negative: never")
	sessionTTL := f.Duration("session-ttl", 0, "how long this node's locks outlive its silence, 3s to 5m; default 10s")
	certLifetime := f.Duration("cert-lifetime", 0, "how long this node's certificates last, 3s to 8760h; default 720h")
	rate := f.String("snapshot-rate", "", "bytes a second that state sent to replicas far behind may take, and as many received; default: 32M")
	repair := f.String("repair-rate", "", "bytes per second and node for repairing blocks; default: by its disks")
	scrubEvery := f.Duration("scrub-every", 0, "how long reading all blocks takes, to find bad ones; default 168h, negative: never")
	storeSize := f.String("store-size", "", "bytes that blocks of files may take here; default: what the disk has above its reserve")
	labels := map[string]string{}
	f.Func("label", "KEY=VALUE[,KEY=VALUE...], may be given again: rack and zone say what fails together", func(s string) error { return parseLabels(labels, s) })
	peers := peerFlag(f)
	trees := treeFlags(f)
	delegated := f.Bool("delegated", false, "run tasks below the daemon's own cgroup")
	verbose := f.Bool("verbose", false, "log every request")
	if err := f.parse(args); err != nil {
		return err
	}
	if err := trees.Web.Validate(); err != nil {
		return usageError{err}
	}
	reserveBytes, err := parseSize("--reserve", *reserve)
	if err != nil {
		return usageError{err}
	}
	snapshotRate, err := parseSize("--snapshot-rate", *rate)
	if err != nil {
		return usageError{err}
	}
	repairRate, err := parseSize("--repair-rate", *repair)
	if err != nil {
		return usageError{err}
	}
	storeBytes, err := parseSize("--store-size", *storeSize)
	if err != nil {
		return usageError{err}
	}
	level := slog.LevelInfo
	if *verbose {
		level = slog.LevelDebug
	}
	limitMemory()
	return runService(ctx, *delegated, node.Config{
		Dir: f.dir, Listen: f.listen, Mount: f.mount, NoMount: *noMount, Metrics: *metrics, ReserveBytes: reserveBytes, DeadAfter: *deadAfter, CompareEvery: *compareEvery, Labels: labels,
		SnapshotRate: int64(snapshotRate), RepairRate: int64(repairRate), ScrubEvery: *scrubEvery, StoreBytes: int64(storeBytes), SessionTTL: *sessionTTL,
		Advertise: f.advertise, Peers: *peers, Poll: *poll,
		Shim: shimCommand(), Keeper: shimCommand(), Trees: *trees, NoPprof: !*pprof, CertLifetime: *certLifetime,
		Log: slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level})),
	})
}

// parseLabels adds to labels. An empty value removes the label from the node's record.
func parseLabels(labels map[string]string, s string) error {
	for _, pair := range strings.Split(s, ",") {
		k, v, ok := strings.Cut(pair, "=")
		if !ok || k == "" {
			return fmt.Errorf("%q is not KEY=VALUE", pair)
		}
		labels[k] = v
	}
	return nil
}

// parseSize reads a flag's positive number of bytes, or of bytes per second. An empty flag is 0.
func parseSize(flag, s string) (uint64, error) {
	if s == "" {
		return 0, nil
	}
	parse := units.ParseSize
	if strings.HasSuffix(flag, "-rate") {
		parse = units.ParseRate
	}
	n, err := parse(s)
	if err != nil {
		return 0, fmt.Errorf("%s %s: %w", flag, s, err)
	}
	if n == 0 || n > 1<<62 {
		return 0, fmt.Errorf("%s %s: expected a size from 1 to 4096P, such as 500M or 2G", flag, s)
	}
	return n, nil
}
