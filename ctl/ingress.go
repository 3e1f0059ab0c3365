package ctl

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/pki"
)

const (
	ingressSpec = `#!/bin/sh
#dc name=ingress type=system host=true constraints=role!=worker cpu=0.25 memory=1G grace=35s disconnected=keep
#dc ports=%s,admin=0 metrics=admin
#dc health.http=/ready health.port=admin health.interval=1s health.timeout=5s update.healthy=1s
%s
exec dc-ingress --mount "$DC_ROOT" --address "$DC_ADDRESS" --port "$PORT_HTTP" --admin-port "$PORT_ADMIN"%s
`
	ingressStatusTimeout = 5 * time.Second // for each node that is asked for its routes
	maxRoutesBytes       = 64 << 20
)

// These keep a value text within the quotes of the spec's script.
var (
	acmeURLForm = lazyregexp.New(`^https://[!#-&(-~]+$`)
	emailForm   = lazyregexp.New(`^[A-Za-z0-9._%+-]+@[A-Za-z0-9.-]+$`)
)

type ingressOptions struct {
	port, tlsPort           int
	noTLS                   bool
	acme, acmeCA, acmeEmail string
	bindingID, bindingKey   string
}

func ingressCommands() []*Command {
	run := withoutArguments(pki.IngressJob, "the ingress")
	return []*Command{
		{
			Noun: "ingress", Verb: "start", Short: "route HTTP and HTTPS to services, on every full member",
			Long: "A service gets requests with `ingress: {host: NAME}` in its spec. The command waits until the " +
				"ingress is ready, and prints its status. Run it again to change the flags. --acme accepts the terms " +
				"of that server. It needs root, in mode enforce with an administrator's login. See dc-ingress(7).",
			Example: "dcctl ingress start\n" +
				"dcctl ingress start --acme https://acme-v02.api.letsencrypt.org/directory " +
				"--acme-email ops@example.com",
			Flags: ingressFlags,
			Run:   run(startIngress),
		},
		{
			Noun: "ingress", Verb: "stop", Short: "stop the ingress; routes and certificates stay",
			Long: "With plain tools: echo stop > /dc/jobs/ingress/ctl", Example: "dcctl ingress stop",
			Run: run(stopEndpoint),
		},
		{
			Noun: "ingress", Verb: "status", Short: "list the URLs of the ingress, its routes and their certificates",
			Long:    "It fails if the ingress is ready on no node.\nWith plain tools: cat /dc/svc/ingress:https",
			Example: "dcctl ingress status", Run: run(printIngressStatus),
		},
		{
			Noun: "ingress", Verb: "renew", Args: "HOST", Short: "order a host's certificate from ACME now",
			Long: "It waits for the outcome, and fails with the server's reason. The order counts towards the " +
				"server's rate limits. It needs root, in mode enforce with an administrator's login.",
			Example: "dcctl ingress renew shop.example",
			Run:     endpointRun(pki.IngressJob, "the ingress", 1, renewIngressHost),
		},
	}
}

func ingressFlags(fs *flag.FlagSet) any {
	o := new(ingressOptions)
	fs.IntVar(&o.port, "port", 80, "the `port` for HTTP on each node; with 0 each picks a free one")
	fs.IntVar(&o.tlsPort, "tls-port", 443, "likewise, the `port` for HTTPS")
	fs.BoolVar(&o.noTLS, "no-tls", false, "serve only plain HTTP")
	fs.StringVar(&o.acme, "acme", "", "the `URL` of an ACME directory, for hosts without a secret")
	fs.StringVar(&o.acmeCA, "acme-ca", "", "a `file` with the authority of that server, if the nodes do not trust it")
	fs.StringVar(&o.acmeEmail, "acme-email", "", "the `address` at which that server may write to you")
	fs.StringVar(&o.bindingID, "acme-eab-id", "",
		"the key `id` of an external account binding, if that server needs one")
	fs.StringVar(&o.bindingKey, "acme-eab-key", "", "a `file` with the HMAC key of that binding, in base64")
	return o
}

func (o *ingressOptions) check() error {
	switch {
	case min(o.port, o.tlsPort) < 0 || max(o.port, o.tlsPort) >= dc.FirstDynamicPort:
		return usagef("--port and --tls-port must be between 0 and %d", dc.FirstDynamicPort-1)
	case o.port == o.tlsPort && o.port != 0 && !o.noTLS:
		return usagef("--port and --tls-port must differ")
	case o.acme == "" && o.acmeCA+o.acmeEmail != "":
		return usagef("--acme-ca and --acme-email need --acme")
	case (o.bindingID == "") != (o.bindingKey == "") || o.bindingID != "" && o.acme == "":
		return usagef("--acme-eab-id and --acme-eab-key need each other, and --acme")
	case o.acme != "" && o.noTLS:
		return usagef("--acme and --no-tls exclude each other")
	case o.acme != "" && !acmeURLForm.MatchString(o.acme):
		return usagef("--acme must be a URL that begins with https://")
	case o.acmeEmail != "" && !emailForm.MatchString(o.acmeEmail):
		return usagef("--acme-email must be an e-mail address")
	}
	return nil
}

func (o *ingressOptions) spec() (string, error) {
	ports, flags := fmt.Sprint("http=", o.port), ""
	if !o.noTLS {
		ports, flags = fmt.Sprint(ports, ",https=", o.tlsPort), ` --tls-port "$PORT_HTTPS"`
	}
	if o.acme != "" {
		flags += fmt.Sprintf(" --acme='%s' --acme-email='%s'", o.acme, o.acmeEmail)
	}
	if o.acmeCA != "" {
		text, err := os.ReadFile(o.acmeCA)
		if err != nil {
			return "", err
		}
		var certificates []byte // a key in the file must not get into the spec
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			if block.Type == "CERTIFICATE" {
				certificates = append(certificates, pem.EncodeToMemory(block)...)
			}
		}
		if certificates == nil {
			return "", fmt.Errorf("--acme-ca: %s has no certificate in PEM", o.acmeCA)
		}
		flags += " --acme-ca=" + base64.StdEncoding.EncodeToString(certificates)
	}
	return fmt.Sprintf(ingressSpec, ports, findProgram, flags), nil
}

func startIngress(ctx context.Context, e endpoint, opts any) error {
	o := opts.(*ingressOptions)
	if err := o.check(); err != nil {
		return err
	}
	spec, err := o.spec()
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return errors.New("only root can start the ingress")
	}
	if _, err := os.Stat(e.path("svc/" + e.job)); err == nil {
		if err := e.checkOwner(); err != nil {
			return err
		}
	}
	if err := e.checkPort("port", o.port); err != nil {
		return err
	}
	if !o.noTLS {
		if err := e.checkPort("tls-port", o.tlsPort); err != nil {
			return err
		}
	}
	if o.acme != "" {
		if err := o.prepareACME(e.root); err != nil {
			return err
		}
	}
	if err := e.start(ctx, spec); err != nil {
		return err
	}
	return printIngressStatus(ctx, e, nil)
}

func printIngressStatus(ctx context.Context, e endpoint, _ any) error {
	urls, err := e.urls()
	if err != nil {
		return err
	}
	urls.rows = e.withFloatingRows(urls.rows)
	routes, err := ingressRoutes(ctx, e)
	if err != nil {
		fmt.Fprintf(e.Stderr, "warning: cannot list the routes: %v\n", err)
		routes = &table{}
	}
	if e.JSON {
		return json.NewEncoder(e.Stdout).Encode(map[string][]map[string]any{
			"endpoints": objectsOf(urls), "routes": objectsOf(routes),
		})
	}
	if err := urls.print(e.Stdout, false); err != nil || len(routes.rows) == 0 {
		return err
	}
	fmt.Fprintln(e.Stdout)
	return routes.print(e.Stdout, false)
}

func objectsOf(t *table) []map[string]any {
	objects := []map[string]any{}
	for _, row := range t.rows {
		objects = append(objects, t.object(row))
	}
	return objects
}

// ingressRoutes asks one node after the other.
func ingressRoutes(ctx context.Context, e endpoint) (routes *table, err error) {
	nodes, err := e.listed("admin", "http")
	for _, node := range nodes {
		if routes, err = getTable(ctx, node[1]+"/routes"); err == nil {
			return routes, nil
		}
	}
	return nil, cmp.Or(err, errors.New("no node is ready"))
}

func getTable(ctx context.Context, url string) (*table, error) {
	ctx, cancel := context.WithTimeout(ctx, ingressStatusTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxRoutesBytes))
	if err == nil && !strings.HasPrefix(string(text), "# host ") {
		err = fmt.Errorf("%s answers %s", url, response.Status)
	}
	return parseTable(string(text)), err
}
