package ctl

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/proc"
)

// usageSums adds up the entries of `dcctl usage`.
type usageSums struct {
	by      dcpb.UsageRequest_By
	rows    map[usageKey]*usageRow
	missing []string
}

// A usageKey has a decimal uid, which is empty if the owner is unknown.
type usageKey struct{ tree, job, uid string }

type usageRow struct {
	Tree    string  `json:"tree,omitempty"`
	Job     string  `json:"job,omitempty"`
	User    string  `json:"user,omitempty"`
	UID     *uint32 `json:"uid,omitempty"`
	Total   int64   `json:"total_bytes"`
	Files   int64   `json:"files_bytes"`
	Tables  int64   `json:"tables_bytes"`
	Topics  int64   `json:"topics_bytes"`
	Scratch int64   `json:"scratch_bytes"`
	Volumes int64   `json:"volumes_bytes"`
	CPUMs   int64   `json:"cpu_ms"`

	GPUs map[string][]uint64 `json:"gpus,omitempty"` // the numbers of those that it holds now, by node
}

func (s *usageSums) add(reply *dcpb.UsageReply) {
	s.missing = append(s.missing, reply.Missing...)
	for _, e := range reply.Entries {
		if e.Amount == 0 {
			continue
		}
		r := s.rowOf(e)
		switch e.Kind {
		case dcpb.UsageEntry_FILES:
			r.Files += e.Amount
		case dcpb.UsageEntry_TABLE:
			r.Tables += e.Amount
		case dcpb.UsageEntry_TOPIC:
			r.Topics += e.Amount
		case dcpb.UsageEntry_SCRATCH:
			r.Scratch += e.Amount
		case dcpb.UsageEntry_VOLUME:
			r.Volumes += e.Amount
		case dcpb.UsageEntry_CPU:
			r.CPUMs += e.Amount
		case dcpb.UsageEntry_GPU:
			if r.GPUs == nil {
				r.GPUs = map[string][]uint64{}
			}
			r.GPUs[e.Node] = append(r.GPUs[e.Node], e.Id)
		}
		r.Total = r.Files + r.Tables + r.Topics + r.Scratch + r.Volumes
	}
}

func (s *usageSums) rowOf(e *dcpb.UsageEntry) *usageRow {
	key := s.keyOf(e)
	if s.rows[key] == nil {
		r := &usageRow{Tree: key.tree, Job: key.job}
		if key.uid != "" {
			r.UID, r.User = e.Uid, cmp.Or(e.User, machineUser(key.uid))
		}
		s.rows[key] = r
	}
	return s.rows[key]
}

func (s *usageSums) keyOf(e *dcpb.UsageEntry) (key usageKey) {
	if s.by == dcpb.UsageRequest_TREE {
		switch e.Kind {
		case dcpb.UsageEntry_SCRATCH:
			return usageKey{tree: e.Node + ":scratch"}
		case dcpb.UsageEntry_VOLUME:
			return usageKey{tree: e.Node + ":volumes"}
		}
		return usageKey{tree: string(e.Path)}
	}
	if e.Uid != nil {
		key.uid = fmt.Sprint(*e.Uid)
	}
	if s.by == dcpb.UsageRequest_JOB {
		key.job = e.Job
	}
	return key
}

var usageColumns = map[dcpb.UsageRequest_By][]string{
	dcpb.UsageRequest_USER: {"user", "total", "files", "tables", "topics", "scratch", "volumes", "cpu"},
	dcpb.UsageRequest_JOB:  {"job", "user", "total", "scratch", "volumes", "cpu"},
	dcpb.UsageRequest_TREE: {"total", "tree"},
}

func (s *usageSums) print(env *Env) error {
	rows := slices.AppendSeq([]*usageRow{}, maps.Values(s.rows))
	slices.SortFunc(rows, func(a, b *usageRow) int {
		return cmp.Or(cmp.Compare(b.Total, a.Total), cmp.Compare(b.CPUMs, a.CPUMs),
			cmp.Compare(a.Tree, b.Tree), cmp.Compare(a.Job, b.Job), cmp.Compare(a.User, b.User))
	})
	slices.Sort(s.missing)
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(struct {
			Rows    []*usageRow `json:"rows"`
			Missing []string    `json:"missing"`
		}{rows, s.missing})
	}
	t := &table{columns: usageColumns[s.by]}
	if slices.ContainsFunc(rows, func(r *usageRow) bool { return r.GPUs != nil }) {
		t.columns = slices.Concat(t.columns, []string{"gpus"})
	}
	for _, r := range rows {
		t.rows = append(t.rows, r.cells(t.columns))
	}
	return t.print(env.Stdout, false)
}

func (r *usageRow) cells(columns []string) (cells []string) {
	size := func(n int64) string { return bytesText(uint64(n)) }
	all := map[string]string{
		"tree": r.Tree, "job": r.Job, "user": r.User, "total": size(r.Total), "files": size(r.Files),
		"tables": size(r.Tables), "topics": size(r.Topics), "scratch": size(r.Scratch), "volumes": size(r.Volumes),
		"cpu": (time.Duration(r.CPUMs) * time.Millisecond).Round(100 * time.Millisecond).String(),
	}
	var places []gpuPlace
	for node, numbers := range r.GPUs {
		for _, number := range numbers {
			places = append(places, gpuPlace{node, number})
		}
	}
	all["gpus"] = gpusText(places)
	for _, column := range columns {
		cells = append(cells, cmp.Or(proc.Escape(all[column]), "-"))
	}
	return cells
}
