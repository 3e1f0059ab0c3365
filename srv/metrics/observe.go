package metrics

import (
	"context"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/internal/alerting"
	"missingos/srv/tree"
)

const (
	// collectTimeout is how long a gathering waits for an observation, which takes that long only if the disk hangs.
	collectTimeout = 5 * time.Second
	// askTimeout bounds the calls that an observation makes. It does without their answers.
	askTimeout = 500 * time.Millisecond
	// restFactor times what it took is the least time between two readings of something that grows with the cluster.
	restFactor = 200
	// cheap is the time below which a reading needs no rest.
	cheap = 20 * time.Millisecond
)

// An observation is the values of this package's families at one time, and the alerts that follow from them.
type observation struct {
	node    string
	at      time.Time
	metrics []prometheus.Metric
	alerts  []*dcpb.MetricsAlert
	pending []*dcpb.MetricsAlert // their delay is not over
	seen    map[string]bool
}

// add leaves out a series that is there already, since the registry would refuse the whole scrape.
func (o *observation) add(f *family, value float64, labels ...string) {
	if !f.clusterWide {
		labels = append([]string{o.node}, labels...)
	}
	key := f.name + "\x00" + strings.Join(labels, "\x00")
	if m, err := prometheus.NewConstMetric(f.desc, f.valueType(), value, labels...); err == nil && !o.seen[key] {
		o.seen[key] = true
		o.metrics = append(o.metrics, m)
	}
}

// collector shows observations to the node's registry. It describes no families, so the registry does not check them.
type collector struct{ s *Service }

func (collector) Describe(chan<- *prometheus.Desc) {}

func (c collector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(c.s.life, collectTimeout)
	defer cancel()
	if o, err := c.s.observe(ctx); err == nil {
		for _, m := range o.metrics {
			ch <- m
		}
	}
}

func (s *Service) observe(ctx context.Context) (*observation, error) {
	return s.observations.get(ctx, "", 0, func() *observation {
		o := s.observer.observe(s.life)
		s.observed.Store(o)
		return o
	})
}

// An observer remembers what one observation needs of the last. Only one runs at a time.
type observer struct {
	cfg      Config
	env      *tree.Env
	sampling func() *sampling
	failures func() []alerting.Failure // nil without alerting

	network networkTotals
	tasks   *taskMeter
	groups  map[dc.GroupID]*groupState
	names   map[string]*names // by kind of descriptor
	since   map[alertKey]time.Time
	before  map[alertKey]time.Time // since, as the last observation has left it
}

func newObserver(cfg Config, sampling func() *sampling) observer {
	return observer{
		cfg: cfg, env: cfg.Env, sampling: sampling, tasks: newTaskMeter(cfg.Settings),
		groups: map[dc.GroupID]*groupState{}, names: map[string]*names{"table": {}, "topic": {}},
	}
}

func (ob *observer) observe(ctx context.Context) *observation {
	o := &observation{node: ob.env.Name, at: time.Now(), seen: map[string]bool{}}
	ob.before, ob.since = ob.since, map[alertKey]time.Time{}
	last := ob.sampling()

	ob.machine(o)
	ob.blockStore(ctx, o)
	ob.disks(o)
	ob.volumes(o)
	ob.missingVolumes(o)
	ob.tasks.observe(o, ob.cfg.Tasks(), last.dropped)
	ob.replicas(ctx, o)
	ob.checkQuotas(ctx, o)
	ob.checkNode(o)
	ob.checkLimits(o, last)
	ob.checkIngress(o, last)
	ob.checkReceivers(o)
	ob.checkUnattended(o)

	counts := map[string]int{}
	for _, a := range o.alerts {
		counts[a.Severity]++
		o.add(alertFiring, 1, a.Severity, a.Name, a.Subject)
	}
	for _, severity := range []Severity{Critical, Warning} {
		o.add(alertsBySeverity, float64(counts[string(severity)]), string(severity))
	}
	o.seen = nil
	return o
}

// seconds rounds to 1/128 s. Unlike a decimal fraction, that leaves most bits of the number zero, and so compresses.
func seconds(s float64) float64 { return math.Round(s*128) / 128 }

// labelValue escapes a name that is not UTF-8 or has control characters.
func labelValue(name string) string {
	if utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl) {
		return name
	}
	quoted := strconv.Quote(name)
	return quoted[1 : len(quoted)-1]
}
