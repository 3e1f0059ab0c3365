package proxy

import (
	"strings"
	"testing"

	"missingos/scheduler/jobspec"
	"missingos/srv/pki"
)

func TestOnlyTheOwnersOneOffJobsOfAcceptedServicesConnect(t *testing.T) {
	ca, long := must(pki.NewAuthority(cluster)), strings.Repeat("x", 62)
	for _, c := range []struct {
		service       string
		uid           uint32
		oneOffs, want bool
	}{
		{"web", db.UID, true, true},
		{"db", db.UID, true, true},
		{long + "a", db.UID, true, true},
		{long + "b", db.UID, true, false},
		{"api", db.UID, true, false},
		{"web", db.UID + 1, true, false},
		{"web", db.UID, false, false},
	} {
		p := proxyOf(t, ca, db, Setup{Job: "db", Accept: []string{"web", "bob/api", long + "a"}, OneOffs: c.oneOffs})
		peer := pki.Job{Name: OneOffPrefix(c.service) + "abcdefgh", UID: c.uid}
		if err := p.judge(db, peer, 80); (err == nil) != c.want || jobspec.CheckName(peer.Name) != nil {
			t.Errorf("%+v: %s gets %v", c, peer.Name, err)
		}
	}
}
