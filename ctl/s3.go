package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"missingos/srv/s3state"
)

const (
	s3Job          = "s3"
	s3StartTimeout = time.Minute // for each further task to become ready

	// The parent of a task is dc-shim, so each node finds the dc-s3 that is installed beside its daemon.
	s3Spec = `#!/bin/sh
#dc name=s3 type=system host=true constraints=role!=worker cpu=0.25 memory=1G
#dc ports=%[1]s=%[2]d health.tcp=%[1]s health.interval=1s update.healthy=1s
parent=$(readlink /proc/$PPID/exe) && PATH=${parent%%/*}:$PATH
exec dc-s3 --mount "$DC_ROOT" --address "$DC_ADDRESS" --port "$PORT_%[3]s" --name "$DC_NODE.node.dc"%[4]s
`
)

var hostForm = regexp.MustCompile(`^[A-Za-z0-9.:-]+$`)

type s3Options struct {
	port  int
	noTLS bool
	names []string
}

func s3Commands() []*Command {
	return append([]*Command{
		{
			Noun: "s3", Verb: "start", Short: "run the S3 endpoint on every full member, as the service s3",
			Long: "A bucket is a directory of /dc/data/s3. The command waits until the endpoint is ready, and prints " +
				"its URLs. Run it again to change the flags. It needs root, in mode enforce with an administrator's " +
				"login. See dc-s3(7).",
			Example: "dcctl s3 start\ndcctl s3 start --port 443 --name s3.example.com",
			Flags:   s3Flags,
			Run:     s3Run(0, startS3),
		},
		{
			Noun: "s3", Verb: "stop", Short: "stop the S3 endpoint; buckets and keys stay",
			Long: "With plain tools: echo stop > /dc/jobs/s3/ctl", Example: "dcctl s3 stop",
			Run: s3Run(0, stopS3),
		},
		{
			Noun: "s3", Verb: "status", Short: "list the URLs at which the S3 endpoint is ready",
			Long: "It fails if there are none.\nWith plain tools: cat /dc/svc/s3", Example: "dcctl s3 status",
			Run: s3Run(0, printS3Status),
		},
		{
			Noun: "s3", Verb: "ca", Short: "print the certificate that clients of the S3 endpoint must trust",
			Long: "With plain tools: cat /dc/" + s3state.PublicAuthority, Example: "dcctl s3 ca > ca.pem",
			Run: s3Run(0, printS3Authority),
		},
	}, s3KeyCommands()...)
}

// An s3Call is one run of a verb of `dcctl s3`.
type s3Call struct {
	*Env
	state s3state.State
	opts  any
	args  []string
}

// s3Run checks the number of arguments, finds the mount, and lets Ctrl-C end a verb that waits for it.
func s3Run(arguments int, run func(context.Context, s3Call) error) func(context.Context, *Env, any, []string) error {
	return func(ctx context.Context, env *Env, opts any, args []string) error {
		if len(args) != arguments {
			return usagef("wrong number of arguments")
		}
		return until(ctx, func() error {
			mount, err := env.mount()
			if err != nil {
				return err
			}
			return run(ctx, s3Call{env, s3state.State{Mount: mount}, opts, args})
		})
	}
}

func s3Flags(fs *flag.FlagSet) any {
	o := new(s3Options)
	fs.IntVar(&o.port, "port", 9000, "the `port` on each node; with 0 each picks a free one")
	fs.BoolVar(&o.noTLS, "no-tls", false, "serve plain HTTP, for use behind a proxy")
	fs.Func("name", "a further `host` name or address for the certificate; may be repeated", func(name string) error {
		if !hostForm.MatchString(name) {
			return errors.New("not a host name or an address")
		}
		o.names = append(o.names, name)
		return nil
	})
	return o
}

func (o *s3Options) spec() string {
	scheme, flags := "https", ""
	if o.noTLS {
		scheme, flags = "http", " --no-tls"
	}
	for _, name := range o.names {
		flags += " --name=" + name
	}
	return fmt.Sprintf(s3Spec, scheme, o.port, strings.ToUpper(scheme), flags)
}

func (c s3Call) path(below string) string { return filepath.Join(c.state.Mount, below) }

// prepare makes the state's directories, which must be root's.
func (c s3Call) prepare() error {
	if os.Geteuid() != 0 {
		return errors.New("only root can administer the S3 endpoint and its keys")
	}
	return c.state.Create()
}

func startS3(ctx context.Context, c s3Call) error {
	o := c.opts.(*s3Options)
	if o.port < 0 || o.port > 65535 {
		return usagef("--port must be between 0 and 65535")
	}
	if err := c.prepare(); err != nil {
		return err
	}
	if err := c.checkPort(o.port); err != nil {
		return err
	}
	if err := c.state.CreateAuthority(); err != nil {
		return err
	}
	env := *c.Env
	env.Stdin = strings.NewReader(o.spec())
	dir, err := env.submit(ctx, "-")
	if err != nil {
		return err
	}
	if err := c.awaitReady(ctx, dir); err != nil {
		return err
	}
	// The spec differs from that of release 0.12, so no task that cannot decrypt is left by now.
	if err := c.state.SealAll(); errors.Is(err, s3state.ErrCannotSeal) {
		fmt.Fprintf(c.Stderr, "warning: %v; run `dcctl s3 start` again after that\n", err)
	} else if err != nil {
		return err
	}
	if !o.noTLS {
		fmt.Fprintf(c.Stderr, "Clients must trust %s (AWS_CA_BUNDLE).\n", c.path(s3state.PublicAuthority))
	}
	return printS3Status(ctx, c)
}

// checkPort refuses a port that is taken on this machine. The tasks of a local cluster share their port, and would
// also share it with those of another cluster.
func (c s3Call) checkPort(port int) error {
	if _, err := os.Stat(c.path("svc/" + s3Job)); err == nil {
		return nil
	}
	l, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err == nil {
		return l.Close()
	} else if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %d is in use on this machine; choose another with --port", port)
	}
	return nil
}

// awaitReady waits until all tasks run the new spec. Unlike `job run --wait`, it gives up on tasks that keep failing.
func (c s3Call) awaitReady(ctx context.Context, dir string) error {
	defer c.showLine("")
	var first jobStatus
	if err := readStatus(dir+"/status", &first); err != nil {
		return err
	}
	for s, best, since := first, 0, time.Now(); ctx.Err() == nil; time.Sleep(lookEvery) {
		if err := readStatus(dir+"/status", &s); err != nil {
			return err
		}
		if done := s.Ready - s.Outdated; done > best {
			best, since = done, time.Now()
		}
		c.showLine(s.String())
		switch {
		case s.Version != first.Version || s.Update == "halted" || time.Since(since) > s3StartTimeout:
			return fmt.Errorf("the endpoint has not started on all nodes; see `dcctl job logs s3`\n%s",
				strings.TrimSpace(whyOf(dir)))
		case s.Ready > 0 && s.Ready == s.Desired && s.Outdated == 0:
			return nil
		}
	}
	return ctx.Err()
}

func stopS3(_ context.Context, c s3Call) error {
	dir := c.path("jobs/" + s3Job)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := tellJob(dir, "stop"); err != nil {
		return err
	}
	return (<-awaitEnd(dir)).err
}

func printS3Status(_ context.Context, c s3Call) error {
	t := &table{columns: []string{"node", "url"}}
	for _, scheme := range []string{"https", "http"} {
		text, err := os.ReadFile(c.path("svc/" + s3Job + ":" + scheme))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for line := range strings.Lines(string(text)) {
			if words := strings.Fields(line); len(words) >= 3 {
				t.rows = append(t.rows, []string{words[2], scheme + "://" + words[0]})
			}
		}
	}
	if len(t.rows) == 0 {
		return errors.New("the S3 endpoint is not ready on any node; run `dcctl s3 start`, or see `dcctl job ps s3`")
	}
	var job struct{ Owner int }
	if err := readStatus(c.path("jobs/"+s3Job+"/status"), &job); err != nil {
		return err
	} else if job.Owner != 0 {
		return fmt.Errorf("the service s3 is a job of uid %d, and not the S3 endpoint", job.Owner)
	}
	return t.print(c.Stdout, c.JSON)
}

func printS3Authority(_ context.Context, c s3Call) error {
	text, err := os.ReadFile(c.path(s3state.PublicAuthority))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return errors.New("there is no certificate yet; run `dcctl s3 start`")
	case err == nil && c.JSON:
		_, err = fmt.Fprintf(c.Stdout, "{\"certificate\":%q}\n", text)
	case err == nil:
		_, err = c.Stdout.Write(text)
	}
	return err
}
