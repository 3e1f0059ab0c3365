package page

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"missingos/srv/metrics"
)

// A banner is the verdict at the top of the first view.
type banner struct {
	Tone  string `json:"tone"` // good, warn or bad
	Title string `json:"title"`
	Text  string `json:"text"`
}

type overview struct {
	health
	Banner banner `json:"banner"`
}

func (p *page) overview(ctx context.Context, q url.Values) (overview, error) {
	alerts, silent, alertsErr := p.Metrics.Alerts(ctx) // first, so that the list of alerts shares the answer
	h, err := p.health(ctx, q)
	b := bannerOf(h.Nodes-h.States["up"], alerts, silent, alertsErr)
	if !h.Quorum {
		b = banner{"bad", "No quorum", "No leader answers this node. Processes, plots, logs and traces still come " +
			"from the nodes that it can reach."}
	}
	return overview{h, b}, err
}

// bannerOf sums up the alerts, which have the most severe first. It is good only if all nodes are up and were checked.
func bannerOf(notUp int, alerts []metrics.Alert, silent []string, err error) banner {
	switch {
	case err != nil:
		return banner{"warn", "Alerts not checked", err.Error()}
	case len(alerts) == 0:
		return bannerWithoutAlerts(notUp, silent)
	}
	var kinds []string
	for _, a := range alerts {
		if len(kinds) < maxNames && !slices.Contains(kinds, a.Name) {
			kinds = append(kinds, a.Name)
		}
	}
	b := banner{"warn", fmt.Sprint(len(alerts), " alerts"), strings.Join(kinds, ", ")}
	if len(alerts) == 1 {
		b.Title = "1 alert"
	}
	if alerts[0].Severity == metrics.Critical {
		b.Tone = "bad"
	}
	return b
}

// A node can be in another state than up without an alert, for example while it drains.
func bannerWithoutAlerts(notUp int, silent []string) banner {
	text := "No node reports a fault."
	if len(silent) > 0 {
		text = "No answer from " + strings.Join(first(silent, maxNames), ", ")
	}
	switch {
	case notUp == 1:
		return banner{"warn", "1 node is not up", text}
	case notUp > 1:
		return banner{"warn", fmt.Sprint(notUp, " nodes are not up"), text}
	case len(silent) > 0:
		return banner{"warn", "Alerts not checked", text}
	}
	return banner{"good", "No alerts", "All nodes are up, and none reports a fault."}
}
