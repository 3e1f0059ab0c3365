package metrics

import (
	"net/http"
	"runtime"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"missingos/srv/dcpb"
)

// prometheusVersion is the release of Prometheus whose engine evaluates queries. Grafana chooses features by it.
const prometheusVersion = "3.16.0"

type buildInfo struct {
	Version   string `json:"version"`
	Revision  string `json:"revision"`
	Branch    string `json:"branch"`
	BuildUser string `json:"buildUser"`
	BuildDate string `json:"buildDate"`
	GoVersion string `json:"goVersion"`
}

func (s *Service) serveBuildInfo(r *http.Request) (buildInfo, []string, error) {
	_, err := s.admit(r.Context(), queryFile)
	return buildInfo{Version: prometheusVersion, GoVersion: runtime.Version()}, nil, err
}

type metadata struct {
	Type string `json:"type"`
	Help string `json:"help"`
	Unit string `json:"unit"`
}

// serveMetadata describes the metrics of which the nodes have current values.
func (s *Service) serveMetadata(r *http.Request) (map[string][]metadata, []string, error) {
	f := &form{Values: r.Form}
	if strings.HasPrefix(f.Get("limit"), "-") { // here that means no limit
		f.Del("limit")
	}
	limit, only := f.limit(), f.Get("metric")
	if f.err != nil {
		return nil, nil, f.err
	}
	c, err := s.current(r.Context(), nil, dcpb.MetricsCurrentRequest_METADATA, "")
	all := map[string][]metadata{}
	for _, family := range c.families {
		name, kind := family.GetName(), strings.ToLower(family.GetType().String())
		if family.GetType() == dto.MetricType_UNTYPED {
			kind = "unknown"
		}
		if (only == "" || only == name) && (len(all) < limit || all[name] != nil) {
			all[name] = append(all[name], metadata{Type: kind, Help: family.GetHelp()})
		}
	}
	return all, allWarnings(c.silent, nil), err
}
