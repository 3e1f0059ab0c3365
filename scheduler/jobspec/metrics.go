package jobspec

import (
	"cmp"
	"errors"
	"net/url"
	"strings"

	"gopkg.in/yaml.v3"
)

// metricsFields are bound to s, like its keys.
func (s *Spec) metricsFields() []key {
	return []key{
		{"port", text(&s.Metrics, checkPortName), "the name of the port"},
		{"path", text(&s.MetricsPath, checkMetricsPath), "the path, perhaps with a query; by default /metrics"},
	}
}

// metrics has the short form PORT or PORT/PATH.
func (s *Spec) metrics() value {
	set := func(v string) error {
		port, below, hasPath := strings.Cut(v, "/")
		if s.Metrics, s.MetricsPath = port, ""; hasPath {
			s.MetricsPath = "/" + below
			return cmp.Or(checkPortName(port), checkMetricsPath(s.MetricsPath))
		}
		return checkPortName(port)
	}
	return value{metricsForm, set, func() []string {
		if s.MetricsPath == "" {
			return []string{quote(s.Metrics)}
		}
		return []string{flowFields(s.metricsFields())}
	}}
}

func checkMetricsPath(v string) error {
	if err := checkURLPath(v); err != nil {
		return err
	}
	if _, err := url.ParseRequestURI(v); err != nil || strings.Contains(v, "#") {
		return errors.New("write # as %23, and % as %25")
	}
	return nil
}

func (p *parser) setMetrics(m *yaml.Node) error {
	if err := p.setFields("metrics", "metrics", p.spec.metricsFields(), m); err != nil {
		return err
	}
	if p.spec.Metrics == "" {
		return refuse(place(m), "metrics: name one of the ports, as in {port: http, path: /metrics}")
	}
	return nil
}
