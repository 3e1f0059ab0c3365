package metrics

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

const queryFile = "metrics/query"

var alertsFiles = []string{"metrics/alerts", "metrics/alerts.json"}

// Guard returns the rows of the service. Its handlers judge their callers themselves.
func (s *Service) Guard() guard.Table {
	table := guard.Table{
		dcpb.Metrics_Current_FullMethodName: {Class: guard.User},
		dcpb.Metrics_Select_FullMethodName:  {Class: guard.User},
		dcpb.Metrics_Alerts_FullMethodName:  {Class: guard.User},
	}
	if s.alerting != nil {
		maps.Copy(table, s.alerting.Guard())
	}
	return table
}

// fileOf returns the file that has a part of the current values. name is that of its node or job.
func fileOf(part dcpb.MetricsCurrentRequest_Part, name string) string {
	switch part {
	case dcpb.MetricsCurrentRequest_NODE:
		return "metrics/nodes/" + name
	case dcpb.MetricsCurrentRequest_JOB:
		return "metrics/jobs/" + name
	case dcpb.MetricsCurrentRequest_JOB_NAMES:
		return "metrics/jobs"
	case dcpb.MetricsCurrentRequest_METADATA:
		return queryFile
	}
	return "metrics/cluster"
}

// admit checks that the principal of ctx may read one of the files.
func (s *Service) admit(ctx context.Context, files ...string) (tree.Viewer, error) {
	p, _ := dc.PrincipalOf(ctx)
	return s.env.Access().Admit(p, files...)
}

// asker admits the principal of ctx, and returns the context in which to ask the nodes for it. Callers with the same
// key may share an answer. A member asks as the daemon for all from whom nothing is hidden; a worker never can.
func (s *Service) asker(ctx context.Context, files ...string) (_ context.Context, key string, err error) {
	viewer, err := s.admit(ctx, files...)
	if err != nil || viewer.Free() && !s.env.Worker {
		return s.life, "", err
	}
	p, _ := dc.PrincipalOf(ctx)
	return dc.WithPrincipal(s.life, p), p.Identity(), nil
}

// shows tells whether a reader may see a series of a job, or without one, of a node.
func shows(v tree.Viewer, node, job string) bool {
	if job != "" {
		return v.Reads("metrics/jobs/"+job) && v.SeesJob(job)
	}
	return v.Reads("metrics/nodes/" + node)
}

// showsSeries is shows for a series with these labels. The figures of a table, topic or consumer group are for those
// whom the policy lets read its directory.
func showsSeries(v tree.Viewer, node string, label func(name string) string) bool {
	if job := label(jobLabel); job != "" { // its other labels are the job's own
		return shows(v, node, job)
	}
	reads := func(dir, name string) bool {
		unescaped, err := strconv.Unquote(`"` + dir + name + `"`) // see labelValue
		return name == "" || v.Reads(dir+name) && (err != nil || v.Reads(unescaped))
	}
	return shows(v, node, "") && reads("kv/", label("table")) && reads("topics/", label("topic")) &&
		reads("topics/"+label("topic")+"/groups/", label("consumer_group")) &&
		showsAlert(v, label("alert"), label("subject"))
}

func showsMetric(v tree.Viewer, node string, m *dto.Metric) bool {
	return showsSeries(v, node, func(name string) string { return labelOf(m, name) })
}

// believed tells whether a node may report a series. A worker speaks only of itself.
func believed(from tree.Member, family, node string) bool {
	return !from.Worker || node == from.Name && !isClusterWide(family)
}

// formerMember finds a node that may have been removed.
func (s *Service) formerMember(name string) tree.Member {
	if m, ok := s.env.Directory.Named(name); ok {
		return m
	}
	nodes := s.env.KnownStatus().Nodes
	worker := slices.ContainsFunc(nodes, func(n *dcpb.AdminNode) bool { return n.Name == name && n.Worker })
	return tree.Member{Name: name, Worker: worker}
}

// believedFamilies decodes a node's current values, less those that it may not report.
func believedFamilies(from tree.Member, encoded [][]byte) (families []*dto.MetricFamily) {
	for _, e := range encoded {
		if f := (&dto.MetricFamily{}); proto.Unmarshal(e, f) == nil {
			f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
				return !believed(from, f.GetName(), labelOf(m, nodeLabel))
			})
			families = append(families, f)
		}
	}
	return families
}

// OwnHandler serves the daemon's own registry to the principal of each request. That takes no other node, so a worker
// serves it too, although its listener's callers are anonymous.
func (s *Service) OwnHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, _ := dc.PrincipalOf(r.Context())
		if !who.SignedIn() {
			who.Via = &dc.Delegation{Web: true, Subject: who.UID}
		}
		viewer, err := s.env.Access().Admit(who, fileOf(dcpb.MetricsCurrentRequest_NODE, s.env.Name))
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		visible := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			families, err := s.env.Registry.Gather()
			return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool {
				f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
					return !showsMetric(viewer, s.env.Name, m)
				})
				return len(f.Metric) == 0
			}), err
		})
		promhttp.HandlerFor(visible, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
}
