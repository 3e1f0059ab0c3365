// Command dc-ingress routes HTTP requests from outside the cluster to services. `dcctl ingress start` runs it as a job.
//
// It is two processes (docs/design/ingress.md). The supervisor stays root, without capabilities. It talks to the daemon
// and keeps the certificates of ACME. The server has a uid of its own, and alone reads from clients and tasks.
package main

import (
	"flag"
	"fmt"
	"os"

	"missingos/scheduler/driver/proxy"
)

var version = "unknown" // set by the Makefile

type options struct {
	mount, address           string
	port, tlsPort, adminPort int
	acme, acmeCA, acmeEmail  string
}

// An update goes from the supervisor to the server, as a line of JSON.
type update struct {
	proxy.Update
	Thumbprint string `json:",omitempty"` // of the ACME account's key
	Stop       bool   `json:",omitempty"`
}

func main() {
	var o options
	flag.StringVar(&o.mount, "mount", "/dc", "`directory` where /dc is mounted")
	flag.StringVar(&o.address, "address", "127.0.0.1", "the node's `address`")
	flag.IntVar(&o.port, "port", 80, "the `port` for HTTP")
	flag.IntVar(&o.tlsPort, "tls-port", 0, "the `port` for HTTPS; 0 for none")
	flag.IntVar(&o.adminPort, "admin-port", 0, "the `port` for /ready, /metrics and /routes")
	flag.StringVar(&o.acme, "acme", "", "the `URL` of an ACME directory")
	flag.StringVar(&o.acmeCA, "acme-ca", "", "the certificates that may sign that server's, as PEM in `base64`")
	flag.StringVar(&o.acmeEmail, "acme-email", "", "the `address` of the ACME account")
	flag.Usage = func() {
		fmt.Fprintf(os.Stderr, "dc-ingress %s is the ingress. Run it with `dcctl ingress start`; see dc-ingress(7).\n",
			version)
		flag.PrintDefaults()
	}
	if flag.Parse(); flag.NArg() > 0 || o.adminPort == 0 {
		flag.Usage()
		os.Exit(2)
	}
	run := supervise
	if os.Getenv(serverVariable) != "" {
		run = serve
	}
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "dc-ingress:", err)
		os.Exit(1)
	}
}
