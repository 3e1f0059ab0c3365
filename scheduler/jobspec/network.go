package jobspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
)

var checkOwner = matching(`^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}$`, "the name of a user, or a uid")

func (s *Spec) network() value {
	return scalar(textForm, &s.Private, func(v string) (bool, error) {
		if v != "host" && v != "private" {
			return false, fmt.Errorf("%.60q is neither host nor private", v)
		}
		return v == "private", nil
	}, func(private bool) string { return map[bool]string{true: "private", false: "host"}[private] })
}

// peers is a list of NAME or OWNER/NAME. No two of its items may have the same key.
func peers(p *[]string, key func(item string) string) value {
	return list(listForm, p, func(v string) (string, error) {
		switch owner, _, owned := strings.Cut(v, "/"); {
		case len(*p) == dc.MaxConnect:
			return v, fmt.Errorf("more than %d (MaxConnect)", dc.MaxConnect)
		case slices.ContainsFunc(*p, func(other string) bool { return key(other) == key(v) }):
			return v, fmt.Errorf("%s is given twice", key(v))
		case owned:
			return v, cmp.Or(checkOwner(owner), checkName(peerName(v)))
		}
		return v, checkName(v)
	}, same)
}

func peerName(item string) string { return item[strings.IndexByte(item, '/')+1:] }

func (p *parser) checkNetwork() error {
	switch s := p.spec; {
	case s.Private && s.Host:
		return refuse(p.seen["network"], "a private network needs a sandbox: leave out host")
	case !s.Private && len(s.Connect) > 0:
		return refuse(p.seen["connect"], "connect needs network: private; other tasks can connect to any address")
	case !s.Private && len(s.Accept) > 0:
		return refuse(p.seen["accept"], "accept needs network: private; anybody can connect to other tasks")
	case len(s.Accept) > 0 && (!s.Kind.Endless() || len(s.Ports) == 0):
		return refuse(p.seen["accept"], "accept needs a service with a port: add type: service and ports: {http: 8000}")
	case s.Private && s.Kind.Endless() && len(s.Ports) > 0 && len(s.Accept) == 0 && s.Metrics == "":
		p.warn(p.seen["network"], "no job can connect to this service; name those that may in accept")
	}
	return nil
}
