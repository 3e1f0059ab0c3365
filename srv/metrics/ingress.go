package metrics

import (
	"slices"

	"missingos/srv/pki"
)

// checkIngress raises what this node's task of the ingress says about its certificates. Any user's job could export the
// same series, and have that name while there is no ingress.
func (ob *observer) checkIngress(o *observation, last *sampling) {
	for _, family := range last.scraped {
		if family.GetName() != "ingress_certificate_problem" ||
			!slices.ContainsFunc(ob.cfg.Tasks(), func(t Task) bool { return t.Ingress }) {
			continue
		}
		for _, series := range family.Metric {
			labels := map[string]string{}
			for _, l := range series.Label {
				labels[l.GetName()] = shorten(l.GetValue())
			}
			if host := labels["host"]; labels[jobLabel] == pki.IngressJob {
				ob.raise(o, 0, alert(Warning, "ingress-certificate", host, labels["problem"],
					"replace the host's secret; with ACME, see `dcctl job logs ingress`, remove the cause, "+
						"and run `dcctl ingress renew "+host+"`"))
			}
		}
	}
}
