//go:build long

package upgrade

import (
	"fmt"
	"strings"
	"time"

	"missingos/srv/pki"
)

// checkCertificatesWait runs while leader has the release and the first node has today's code.
func (c *cluster) checkCertificatesWait(leader *machine) {
	c.t.Helper()
	c.output(newVersion, "group", "move", "meta", "--leader", leader.name)
	c.await("the status of the certificates comes without a leader that knows it", func() error {
		out, err := c.dcctl(c.t.Context(), newVersion, "cert", "status").Output()
		if text := string(out); err != nil || strings.Count(text, "unknown") != len(c.nodes)-1 ||
			!strings.Contains(text, "not renewed until `dcctl upgrade finalize`") {
			return fmt.Errorf("got %v:\n%s", err, out)
		}
		return nil
	})
	c.refused("dcctl upgrade finalize", "cert", "rotate")
	c.output(newVersion, "group", "move", "meta", "--auto")
	for _, m := range c.nodes {
		if got := c.certificate(m).Lifetime; got < 9*365*24*time.Hour {
			c.t.Fatalf("%s has a certificate of %v, which the release cannot renew", m.name, got)
		}
	}
}

// checkRotation replaces the authority that the release has made.
func (c *cluster) checkRotation() {
	c.t.Helper()
	before := c.certificate(c.nodes[0]).Authority()
	c.output(newVersion, "cert", "rotate", "--timeout", stepTimeout.String())
	c.await("all nodes have short certificates of the new authority", func() error {
		for _, m := range c.nodes {
			if got := c.certificate(m); got.Lifetime != pki.DefaultLifetime || got.Authority() == before {
				return fmt.Errorf("%s has %+v", m.name, got.Terms)
			}
		}
		return nil
	})
}

func (c *cluster) certificate(m *machine) *pki.Certificate {
	id, err := pki.LoadIdentity(m.dir())
	must(c.t, err)
	return id.Certificate()
}
