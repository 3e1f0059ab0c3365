package builtin

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"missingos/fs/synth"
	"missingos/fs/tracefs"
	"missingos/srv/trace"
	"missingos/srv/tree"
	"missingos/srv/web"
)

func (b *set) traceTree() tree.Tree {
	return tree.Tree{Name: "trace", Open: func(env *tree.Env) (tree.Parts, error) {
		s, err := trace.New(trace.Config{
			Settings: b.settings.Trace, Node: env.Node, Spans: env.Spans, Fanout: env.Fanout, Directory: env.Directory,
			Replicas: env.Client.Leader, Access: env.Access(), Now: env.Now, Anonymous: web.Nobody, Log: env.Log,
		})
		if err != nil {
			return tree.Parts{}, err
		}
		b.traces = s
		if b.settings.Trace.OTLP != "" {
			env.Registry.MustRegister(
				prometheus.NewCounterFunc(prometheus.CounterOpts{
					Name: "dc_trace_exported_spans_total", Help: "Spans that the OTLP collector has accepted.",
				}, func() float64 { sent, _ := s.Exported(); return float64(sent) }),
				prometheus.NewCounterFunc(prometheus.CounterOpts{
					Name: "dc_trace_dropped_spans_total", Help: "Spans that could not be exported over OTLP.",
				}, func() float64 { _, dropped := s.Exported(); return float64(dropped) }),
			)
		}
		return tree.Parts{
			Dirs:     map[string]synth.Dir{"trace": tracefs.New(s, env.Mountpoint)},
			Register: s.Register,
			Guard:    s.Guard(),
			HTTP:     map[string]http.Handler{trace.OTLPPath: s},
			Run:      []tree.Loop{s.Run},
		}, nil
	}}
}
