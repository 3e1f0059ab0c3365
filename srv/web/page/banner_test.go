package page

import (
	"errors"
	"testing"

	"missingos/srv/metrics"
)

func TestTheBannerFollowsTheAlerts(t *testing.T) {
	warning := []metrics.Alert{{Severity: metrics.Warning, Name: "new-kind"}}
	served := get[overview](t, Data((&fake{nodes: 3}).sources()), "health").Data.Banner
	draining := get[overview](t, Data((&fake{nodes: 3, draining: true}).sources()), "health").Data.Banner
	for _, c := range [][2]banner{
		{served, {"bad", "3 alerts", "node-down, restart-loop"}},
		{draining, {"warn", "1 node is not up", "No answer from n3"}},
		{bannerOf(0, warning, nil, nil), {"warn", "1 alert", "new-kind"}},
		{bannerOf(0, nil, []string{"n2"}, nil), {"warn", "Alerts not checked", "No answer from n2"}},
		{bannerOf(0, nil, nil, errors.New("denied")), {"warn", "Alerts not checked", "denied"}},
		{bannerOf(2, nil, nil, nil), {"warn", "2 nodes are not up", "No node reports a fault."}},
		{bannerOf(0, nil, nil, nil), {"good", "No alerts", "All nodes are up, and none reports a fault."}},
	} {
		if c[0] != c[1] {
			t.Errorf("got %v, want %v", c[0], c[1])
		}
	}
}
