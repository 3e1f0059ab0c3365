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
	b := bannerOf(p.Metrics.Alerts(ctx)) // first, so that the list of alerts shares the answer
	h, err := p.health(ctx, q)
	if !h.Quorum {
		b = banner{"bad", "No quorum", "No leader answers this node. Processes, plots, logs and traces still come " +
			"from the nodes that it can reach."}
	}
	return overview{h, b}, err
}

// bannerOf sums up the alerts, which have the most severe first. It is good only if all nodes were checked.
func bannerOf(alerts []metrics.Alert, silent []string, err error) banner {
	switch {
	case err != nil:
		return banner{"warn", "Alerts not checked", err.Error()}
	case len(alerts) == 0 && len(silent) > 0:
		return banner{"warn", "Alerts not checked", "No answer from " + strings.Join(first(silent, maxNames), ", ")}
	case len(alerts) == 0:
		return banner{"good", "No alerts", "All nodes are up, and none reports a fault."}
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
