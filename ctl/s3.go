package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/units"
	"missingos/srv/s3state"
)

const s3Spec = `#!/bin/sh
#dc name=s3 type=system host=true constraints=role!=worker cpu=0.25 memory=1G
#dc ports=%[1]s=%[2]d health.tcp=%[1]s health.interval=1s update.healthy=1s
%[5]s
exec dc-s3 --mount "$DC_ROOT" --address "$DC_ADDRESS" --port "$PORT_%[3]s" --name "$DC_NODE.node.dc"%[4]s
`

var hostForm = lazyregexp.New(`^[A-Za-z0-9.:-]+$`)

type s3Options struct {
	port    int
	noTLS   bool
	names   []string
	domains []string

	md5UpToBytes uint64
}

func s3Commands() []*Command {
	return append([]*Command{
		{
			Noun: "s3", Verb: "start", Short: "run the S3 endpoint on every full member, as the service s3",
			Long: "A bucket is a directory of /dc/data/s3. The command waits until the endpoint is ready, and prints " +
				"its URLs. Run it again to change the flags. It needs root, in mode enforce with an administrator's " +
				"login. See dc-s3(7).",
			Example: "dcctl s3 start\ndcctl s3 start --port 443 --domain s3.example.com",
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
		s3PublicCommand(),
	}, s3KeyCommands()...)
}

// An s3Call is one run of a verb of `dcctl s3`.
type s3Call struct {
	endpoint
	state s3state.State
	opts  any
	args  []string
}

func s3Run(arguments int, run func(context.Context, s3Call) error) func(context.Context, *Env, any, []string) error {
	return endpointRun("s3", "the S3 endpoint", arguments,
		func(ctx context.Context, e endpoint, opts any, args []string) error {
			return run(ctx, s3Call{e, s3state.State{Mount: e.root}, opts, args})
		})
}

func s3Flags(fs *flag.FlagSet) any {
	o := new(s3Options)
	fs.IntVar(&o.port, "port", 9000, "the `port` on each node; with 0 each picks a free one")
	fs.BoolVar(&o.noTLS, "no-tls", false, "serve plain HTTP, for use behind a proxy")
	const md5Usage = "the `size` up to which a file from the mount gets its MD5 as ETag, " +
		"while clients wait (default 32M)"
	fs.Func("md5-up-to", md5Usage, func(word string) (err error) {
		o.md5UpToBytes, err = units.ParseSize(word)
		if err == nil && (o.md5UpToBytes < 8<<10 || o.md5UpToBytes > 5<<30) {
			return errors.New("it must be between 8K and 5G")
		}
		return err
	})
	addTo := func(names *[]string) func(string) error {
		return func(name string) error {
			if !hostForm.MatchString(name) {
				return errors.New("not a host name or an address")
			}
			*names = append(*names, name)
			return nil
		}
	}
	fs.Func("name", "a further `host` name or address for the certificate; may be repeated", addTo(&o.names))
	fs.Func("domain", "like --name, and BUCKET.`HOST` is always that bucket", addTo(&o.domains))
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
	for _, name := range o.domains {
		flags += " --domain=" + name
	}
	if o.md5UpToBytes > 0 {
		flags += fmt.Sprint(" --md5-up-to=", o.md5UpToBytes)
	}
	return fmt.Sprintf(s3Spec, scheme, o.port, strings.ToUpper(scheme), flags, findProgram)
}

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
	if err := c.checkPort("port", o.port); err != nil {
		return err
	}
	if err := c.state.CreateAuthority(); err != nil {
		return err
	}
	if err := c.start(ctx, o.spec()); err != nil {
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

func stopS3(_ context.Context, c s3Call) error { return c.stop() }

func printS3Status(_ context.Context, c s3Call) error {
	t, err := c.urls()
	if err != nil {
		return err
	}
	t.rows = c.withFloatingRows(t.rows)
	return t.print(c.Stdout, c.JSON)
}

func printS3Authority(_ context.Context, c s3Call) error {
	text, err := os.ReadFile(c.path(s3state.PublicAuthority))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("there is no certificate yet; run `dcctl s3 start`")
	} else if err != nil {
		return err
	}
	return c.printCertificate(text)
}

func (e *Env) printCertificate(text []byte) (err error) {
	if e.JSON {
		_, err = fmt.Fprintf(e.Stdout, "{\"certificate\":%q}\n", text)
	} else {
		_, err = e.Stdout.Write(text)
	}
	return err
}
