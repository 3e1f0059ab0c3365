package proxy

import (
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"missingos/scheduler/internal/jobname"
)

// A workspace or a job of srun has no spec in which its user could name services. Its proxy asks the daemon for each
// one that is looked up, and leaves all other names in .dc to the node's resolver.

// answersItself tells whether the proxy has the address for a name in .dc.
func (p *proxy) answersItself(full string, kind dnsmessage.Type) (listed bool) {
	name, isService := strings.CutSuffix(full, ".svc.dc.")
	if !isService || kind != dnsmessage.TypeA && kind != dnsmessage.TypeAAAA || jobname.Check(name) != nil {
		return false
	}
	p.report(Report{Want: name})
	p.await(firstUpdateTimeout, func() bool {
		s := p.services[name]
		listed = s != nil && len(s.endpoints) > 0
		return s != nil && s.known
	})
	return listed
}
