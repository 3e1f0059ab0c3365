package metrics

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/promql"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/history"
	"missingos/srv/metrics/internal/alerting"
	"missingos/srv/segment"
	"missingos/srv/tree"
	"missingos/storage/block"
)

// Config is what a Service builds on.
type Config struct {
	Settings
	Env *tree.Env
	// Tasks lists the tasks that run on this node.
	Tasks func() []Task
	// Disks describes the disks that hold blocks. It is optional.
	Disks func() []block.DiskStatus
	// Volumes reports the disks of tasks that are mounted on this node. It is optional.
	Volumes func(report func(source string, sizeBytes, usedBytes int64))
	// VolumeUse replaces Volumes, and adds the numbers of inodes, which are 0 if they are not known.
	VolumeUse func(report func(source string, sizeBytes, usedBytes, inodes, usedInodes int64))
	// Quotas adds to what the replicas of this node say of quotas.
	Quotas QuotaSources
	// Files is /dc/data, where sealed blocks are copied to.
	Files segment.Files
	// MissingSources reports the volumes that have left their place while they were held. It is optional.
	MissingSources func(report func(source, advice string))
	// RuleStore is /dc/data on a full member, for rule files and receivers. Without it there are none.
	RuleStore alerting.Files
}

// A Service is the metrics of one node, and its view of the cluster's.
type Service struct {
	cfg     Config
	env     *tree.Env
	archive *segment.Archive
	copier  *segment.Copier
	engine  *promql.Engine
	scraper *scraper

	oldNames  oldNames
	unscraped map[unattended.Subject]error // the tasks whose last scrape failed; only for sample

	// Both are nil without Config.RuleStore.
	alerting *alerting.Service
	recorded *recorded

	// life bounds work that is shared among callers. It has the daemon's principal, and ends with Close.
	life context.Context
	stop context.CancelFunc

	opened chan struct{} // closed once store is set
	store  *history.Store

	queries, selects chan struct{} // hold a token for each that is running

	memory, unread *semaphore.Weighted // bytes of the queries that are evaluated, and of results that wait

	observer     observer
	observations shared[*observation]
	gatherings   shared[[]*dto.MetricFamily]
	currents     shared[current]
	alerts       shared[clusterAlerts]

	observed atomic.Pointer[observation] // the latest
	listed   atomic.Pointer[jobList]     // the latest
	sampled  atomic.Pointer[sampling]    // the latest
}

// A sampling is what the last round of the sampler has left.
type sampling struct {
	scraped     []*dto.MetricFamily
	scrapedJobs map[string]bool
	notes       map[string][]string // by job, about its scrapes
	dropped     map[string]int      // series by job; "" is the node
	full        bool                // no new job gets series
	series      int
	bytes       int64
}

var _ Reader = (*Service)(nil)

// New makes the service and adds its collector to the node's registry. It writes no file.
func New(cfg Config) (*Service, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.Settings = cfg.withDefaults()
	env := cfg.Env
	host, _, _ := net.SplitHostPort(env.Address)
	s := &Service{
		cfg: cfg, env: env, engine: newEngine(cfg.Interval), scraper: newScraper(cfg.Settings, env.Name, host),
		archive: &segment.Archive{Files: cfg.Files, Kind: "metrics", Self: env.Node},
		opened:  make(chan struct{}),
		queries: make(chan struct{}, MaxQueries), selects: make(chan struct{}, MaxQueries),
		memory: semaphore.NewWeighted(MaxQueryMemory), unread: semaphore.NewWeighted(MaxResultBytes),
	}
	s.life, s.stop = context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(env.Node)))
	s.observer = newObserver(cfg, s.lastSampling)
	s.copier = newCopier(env, s.archive, historyConfig(cfg, s.dir()), func() *history.Store { return s.store })
	if cfg.RuleStore != nil {
		s.startAlerting()
	}
	s.sampled.Store(&sampling{})
	s.observed.Store(&observation{})
	return s, env.Registry.Register(collector{s})
}

func historyConfig(cfg Config, dir string) history.Config {
	return history.Config{
		Dir: dir, Interval: cfg.Interval, BlockSpan: cfg.BlockSpan, Retention: cfg.Retention,
		MaxBytes: cfg.RetentionBytes, MaxSeries: cfg.MaxSeries, MaxJobSeries: cfg.MaxJobSeries,
		DiskFull: func() bool { return cfg.Env.Disk().Check(0) != nil }, Log: cfg.Env.Log,
	}
}

// newCopier copies the blocks of a store, which must be open before the copier runs.
func newCopier(env *tree.Env, to *segment.Archive, of history.Config, store func() *history.Store) *segment.Copier {
	return segment.NewCopier(segment.Config{
		Archive: to, Node: env.Name, Dir: of.Dir, Now: env.Now, Log: env.Log,
		Sealed:    func() []segment.File { return ownFiles(env, sealed(store())) },
		Retention: func() segment.Retention { return segment.Retention{Age: of.Retention, Bytes: of.MaxBytes} },
		Sweeps:    func() bool { _, err := env.Replicas.Leading(dc.MetaGroup); return err == nil },
	})
}

// ownFiles leaves out a worker's block that ends before its join, which members refuse as that of an earlier node. The
// time of the first sample is rounded down, so a block with only that sample can.
func ownFiles(env *tree.Env, files []segment.File) []segment.File {
	if !env.Worker {
		return files
	}
	nodes := env.Map().GetNodes()
	self := slices.IndexFunc(nodes, func(n *dcpb.MetaMapNode) bool { return dc.NodeID(n.Id) == env.Node })
	if self < 0 {
		return files
	}
	joined := time.UnixMilli(nodes[self].JoinedMs)
	return slices.DeleteFunc(files, func(f segment.File) bool { return f.End.Unix() < joined.Unix() })
}

func (s *Service) dir() string { return filepath.Join(s.env.Dir, "metrics") }

func (s *Service) lastSampling() *sampling { return s.sampled.Load() }

// Register adds the RPCs.
func (s *Service) Register(r grpc.ServiceRegistrar) {
	dcpb.RegisterMetricsServer(r, &server{s: s})
	if s.evaluates() {
		s.alerting.Register(r)
	}
}

// evaluates tells whether this node can become the one that evaluates rules.
func (s *Service) evaluates() bool { return s.alerting != nil && !s.env.Worker }

// Run samples, copies sealed blocks to /dc/data, and takes part in alerting, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	s.store = history.Open(historyConfig(s.cfg, s.dir()))
	defer s.store.Close()
	if s.evaluates() {
		s.recorded.store = history.Open(s.recorded.cfg)
		defer s.recorded.store.Close()
	}
	close(s.opened)
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { s.copier.Run(ctx) })
	if s.evaluates() {
		loops.Go(func() { s.recorded.copier.Run(ctx) })
		loops.Go(func() { s.alerting.Run(ctx) })
	}

	// Samples are at multiples of the interval, so their times compress well and are equal on all nodes.
	interval := s.cfg.Interval
	for at := s.env.Now().Truncate(interval); ; at = s.env.Now().Add(interval / 100).Truncate(interval) {
		s.sample(ctx, at)
		now := s.env.Now()
		if !retry.Sleep(ctx, now.Truncate(interval).Add(interval).Sub(now)) {
			return
		}
	}
}

// Close ends the work that callers have started.
func (s *Service) Close(context.Context) error {
	s.stop()
	return nil
}

// sample stores the current value of every series.
func (s *Service) sample(ctx context.Context, at time.Time) {
	families, err := s.gather(ctx)
	if err != nil {
		return
	}
	result := s.scraper.scrapeAll(ctx, s.cfg.Tasks())
	if ctx.Err() != nil {
		return
	}
	s.reportScrapes(ctx, result.failures)
	next := &sampling{scraped: result.list(), scrapedJobs: result.jobs, notes: result.notes, dropped: result.dropped}
	before := s.store.Blocks()
	for job, n := range s.store.Append(at.UnixMilli(), flatten(slices.Concat(families, next.scraped))) {
		next.dropped[job] += n
	}
	next.series, next.bytes = s.store.Size()
	next.full = !s.store.HasRoomForJobs()
	s.sampled.Store(next)
	if !slices.Equal(before, s.store.Blocks()) {
		s.copier.Wake()
	}
}

// reportScrapes also ends the failures of the tasks that have answered or are gone.
func (s *Service) reportScrapes(ctx context.Context, failures map[unattended.Subject]error) {
	for _, tasks := range []map[unattended.Subject]error{s.unscraped, failures} {
		for task := range tasks {
			unattended.Scrapes.ReportOn(ctx, s.env.Log, task, "read the job's metrics", failures[task])
		}
	}
	s.unscraped = failures
}

// gather returns the families of the node's registry, with the label node where it belongs. They must not be changed.
func (s *Service) gather(ctx context.Context) ([]*dto.MetricFamily, error) {
	return s.gatherings.get(ctx, "", 0, func() []*dto.MetricFamily {
		families, err := s.env.Registry.Gather() // after an error it still returns what it can
		if err != nil {
			s.env.Log.Debug("cannot gather all metrics", "err", err)
		}
		for _, f := range families {
			if !isClusterWide(f.GetName()) {
				for _, m := range f.Metric {
					setDefaultLabel(m, nodeLabel, s.env.Name)
				}
			}
		}
		return families
	})
}

func sealed(store *history.Store) []segment.File {
	var files []segment.File
	for _, b := range store.Blocks() {
		files = append(files, segment.File{Name: b.Name(), Size: b.Bytes, End: time.UnixMilli(b.Last)})
	}
	return files
}

// acquire takes a token of a semaphore.
func acquire(ctx context.Context, tokens chan struct{}) (release func(), err error) {
	select {
	case tokens <- struct{}{}:
		return func() { <-tokens }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
