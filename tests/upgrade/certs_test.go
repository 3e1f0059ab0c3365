package upgrade

import (
	"fmt"

	"missingos/srv/pki"
)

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
