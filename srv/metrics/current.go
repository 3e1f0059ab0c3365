package metrics

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// maxCurrentBytes bounds what is kept of all nodes' answers for one file.
const maxCurrentBytes = 32 << 20

// current is the answer of the nodes to one request for current values.
type current struct {
	text     []byte
	jobs     []string
	families []*dto.MetricFamily // for METADATA, in place of text
	silent   []string            // likewise
	found    bool                // some node had a series
	missing  bool                // some node did not answer
}

// Cluster returns the current values of what the groups store, and the main figures of every node, in Prometheus'
// text format. Comments at the end name the nodes that did not answer.
func (s *Service) Cluster(ctx context.Context) ([]byte, error) {
	c, err := s.current(ctx, nil, dcpb.MetricsCurrentRequest_CLUSTER, "")
	return c.text, err
}

// NodeNames lists the nodes in order.
func (s *Service) NodeNames(context.Context) ([]string, error) {
	var names []string
	for _, m := range s.env.Directory.Members() {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return names, nil
}

// FindNode returns dc.NotFound unless the cluster has a node of that name. It does not ask that node.
func (s *Service) FindNode(_ context.Context, name string) error {
	_, err := s.member(name)
	return err
}

func (s *Service) member(name string) (tree.Member, error) {
	m, ok := s.env.Directory.Named(name)
	if !ok {
		return m, dc.Errorf(dc.NotFound, "metrics", name, "the cluster has no node of that name")
	}
	return m, nil
}

// Node is like [Service.Cluster] for the values of one node.
func (s *Service) Node(ctx context.Context, name string) ([]byte, error) {
	m, err := s.member(name)
	if err != nil {
		return nil, err
	}
	c, err := s.current(ctx, []tree.Member{m}, dcpb.MetricsCurrentRequest_NODE, name)
	return c.text, err
}

// JobNames lists in order the jobs that the nodes which answer have current values of.
func (s *Service) JobNames(ctx context.Context) ([]string, error) {
	c, err := s.current(ctx, nil, dcpb.MetricsCurrentRequest_JOB_NAMES, "")
	if p, _ := dc.PrincipalOf(ctx); err == nil && s.env.Access().Viewer(p).Free() {
		s.listed.Store(&jobList{c.jobs, time.Now()})
	}
	return c.jobs, err
}

// listKept is how long the jobs that JobNames has listed are taken to exist.
const listKept = 5 * time.Second

type jobList struct {
	names []string
	at    time.Time
}

// FindJob returns the error of [Service.Job]. It asks no node about a job that was just listed, as for `ls -l`.
func (s *Service) FindJob(ctx context.Context, name string) error {
	if l := s.listed.Load(); l != nil && time.Since(l.at) < listKept {
		if _, found := slices.BinarySearch(l.names, name); found {
			return nil
		}
	}
	_, err := s.Job(ctx, name)
	return err
}

// Job is like [Service.Cluster] for the values of one job. It returns dc.NotFound if all nodes say that they have none.
func (s *Service) Job(ctx context.Context, name string) ([]byte, error) {
	var c current
	var err error
	if name == labelValue(name) {
		c, err = s.current(ctx, nil, dcpb.MetricsCurrentRequest_JOB, name)
	}
	if err == nil && !c.found && !c.missing {
		err = dc.Errorf(dc.NotFound, "metrics", name, "no job of that name is live or has run in the last minutes")
	}
	return c.text, err
}

func (s *Service) current(
	ctx context.Context, nodes []tree.Member, part dcpb.MetricsCurrentRequest_Part, name string,
) (current, error) {
	asking, key, err := s.asker(ctx, fileOf(part, name))
	if err != nil {
		return current{}, err
	}
	return s.currents.get(ctx, part.String()+" "+name+"/"+key, answerKept, func() current {
		req := &dcpb.MetricsCurrentRequest{Part: part}
		if part == dcpb.MetricsCurrentRequest_JOB {
			req.Job = name
		}
		call := tree.Call{Method: dcpb.Metrics_Current_FullMethodName, Request: req, Nodes: nodes}
		families, jobs, size := familySet{}, map[string]bool{}, 0
		var notes []string
		missing := tree.Each(asking, s.env.Fanout, call, func(n tree.Member, reply *dcpb.MetricsCurrentReply) {
			if size += proto.Size(reply); size > maxCurrentBytes {
				notes = append(notes, n.Name+" is left out, because the file is too large: use a query")
				return
			}
			for _, f := range believedFamilies(n, reply.Families) {
				families.add(f)
			}
			notes = append(notes, reply.Notes...)
			for _, job := range reply.Jobs {
				jobs[job] = true
			}
		})
		if part == dcpb.MetricsCurrentRequest_METADATA {
			return current{families: families.sorted(), silent: tree.Names(missing)}
		}
		slices.Sort(notes)
		text := families.text()
		for _, note := range notes {
			text = fmt.Appendf(text, "# %s\n", strings.ReplaceAll(note, "\n", " "))
		}
		return current{
			text: append(text, MissingLine(tree.Names(missing))...), jobs: slices.Sorted(maps.Keys(jobs)),
			found: len(families) > 0, missing: slices.ContainsFunc(missing, isSilent),
		}
	})
}

// MissingLine is the last line of a file for which some nodes did not answer. It is empty if all did.
func MissingLine(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return "# " + missingText(names) + "\n"
}

func missingText(names []string) string { return "no answer from " + strings.Join(names, " ") }

// ownCurrent answers a request for this node's current values.
func (s *Service) ownCurrent(
	ctx context.Context, req *dcpb.MetricsCurrentRequest, viewer tree.Viewer,
) (*dcpb.MetricsCurrentReply, error) {
	families, err := s.gather(ctx)
	if err != nil {
		return nil, err
	}
	reply, last, jobs := &dcpb.MetricsCurrentReply{}, s.lastSampling(), map[string]bool{}
	free := viewer.Free()
	for _, f := range slices.Concat(families, last.scraped) {
		part := &dto.MetricFamily{Name: f.Name, Help: f.Help, Type: f.Type}
		for _, m := range f.Metric {
			job := labelOf(m, jobLabel)
			if !free && !showsMetric(viewer, s.env.Name, m) {
				continue
			}
			if belongs(req, f.GetName(), job) || req.Part == dcpb.MetricsCurrentRequest_METADATA && part.Metric == nil {
				part.Metric = append(part.Metric, m)
			}
			if job != "" && !jobs[job] && req.Part == dcpb.MetricsCurrentRequest_JOB_NAMES {
				jobs[job], reply.Jobs = true, append(reply.Jobs, job)
			}
		}
		if encoded, err := proto.Marshal(part); err == nil && len(part.Metric) > 0 {
			reply.Families = append(reply.Families, encoded)
		}
	}
	if shows(viewer, s.env.Name, req.Job) {
		reply.Notes = last.notes[req.Job]
	}
	return reply, nil
}

// belongs tells whether a series of a family and a job, which may be none, is part of a file.
func belongs(req *dcpb.MetricsCurrentRequest, family, job string) bool {
	switch req.Part {
	case dcpb.MetricsCurrentRequest_NODE:
		return !isClusterWide(family) && (job == "" || strings.HasPrefix(family, "dc_job_"))
	case dcpb.MetricsCurrentRequest_CLUSTER:
		return isClusterWide(family) || strings.HasPrefix(family, "dc_node_") || strings.HasPrefix(family, "dc_alert")
	case dcpb.MetricsCurrentRequest_JOB:
		return job != "" && job == req.Job
	}
	return false
}

// A familySet merges families of several sources. Two jobs may use one name with different types.
type familySet map[familyKey]*dto.MetricFamily

type familyKey struct {
	name string
	kind dto.MetricType
}

// add takes f over.
func (set familySet) add(f *dto.MetricFamily) {
	key := familyKey{f.GetName(), f.GetType()}
	if known := set[key]; known != nil {
		known.Metric = append(known.Metric, f.Metric...)
	} else if len(f.Metric) > 0 {
		set[key] = f
	}
}

func (set familySet) sorted() []*dto.MetricFamily {
	return slices.SortedFunc(maps.Values(set), func(a, b *dto.MetricFamily) int {
		if a.GetName() == b.GetName() {
			return int(a.GetType() - b.GetType())
		}
		return strings.Compare(a.GetName(), b.GetName())
	})
}

// text has each series once, although two nodes report it while a group changes its leader.
func (set familySet) text() []byte {
	var out bytes.Buffer
	last := ""
	for _, f := range set.sorted() {
		if f.GetName() == last {
			fmt.Fprintf(&out, "# some tasks give %s another type, and are left out\n", last)
			continue
		}
		last = f.GetName()
		byLabels := map[string]*dto.Metric{}
		for _, m := range f.Metric {
			var key strings.Builder
			for _, l := range m.Label {
				key.WriteString(l.GetName() + "\x00" + l.GetValue() + "\x00")
			}
			byLabels[key.String()] = m
		}
		f.Metric = f.Metric[:0]
		for _, key := range slices.Sorted(maps.Keys(byLabels)) {
			f.Metric = append(f.Metric, byLabels[key])
		}
		before := out.Len()
		if _, err := expfmt.MetricFamilyToText(&out, f); err != nil {
			out.Truncate(before)
		}
	}
	return out.Bytes()
}
