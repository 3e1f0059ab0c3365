package page

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/metrics"
)

// usageAge is how old a sample may be to count as what is used now.
const usageAge = 30 * time.Second

// resources are amounts of what the file /dc/jobs/.dc/nodes lists.
type resources struct {
	Cores       float64 `json:"cpu"`
	MemoryBytes float64 `json:"memory"`
}

func resourcesOf(stored []int64) resources {
	amount := work.AmountOf(stored)
	return resources{Cores: float64(amount[work.CPU]) / 1000, MemoryBytes: float64(amount[work.Memory]) * dc.MiB}
}

type reservations struct {
	State    string    `json:"state"`
	Tasks    int64     `json:"tasks"`
	Capacity resources `json:"capacity"`
	Reserved resources `json:"reserved"`
	Lent     resources `json:"lent"` // to preemptible tasks
}

// A usage is measured. A field is nil if there is no sample, or for a rate only one.
type usage struct {
	Cores       *float64 `json:"cpu"`
	MemoryBytes *float64 `json:"memory"`
}

type jobUsage struct {
	usage
	Job string `json:"job"`
}

type nodeLoad struct {
	Reservations *reservations `json:"reservations"` // nil if they are not known
	Used         usage         `json:"used"`         // by the whole machine
	Jobs         []jobUsage    `json:"jobs"`         // those with the most memory first
	Omitted      int           `json:"omitted"`      // further jobs
	Notes        []string      `json:"notes"`        // why a part is not known
	Missing      missing       `json:"missing"`
}

// load tells what is reserved on the node called name, and what is used. The first needs a quorum and the second the
// node, so each is shown without the other.
func (p *page) load(ctx context.Context, q url.Values) (nodeLoad, error) {
	name, load := q.Get("name"), nodeLoad{Jobs: []jobUsage{}, Notes: []string{}}
	switch l, err := p.loadOf(ctx, name); {
	case err != nil:
		load.Notes = append(load.Notes, "What is reserved is not known: "+explainJobs(err).Error())
	case l == nil:
		load.Notes = append(load.Notes, "No node of this name takes tasks")
	default:
		load.Reservations = &reservations{
			State: l.Node.State(), Tasks: work.AmountOf(l.Reserved)[work.Slots] + work.AmountOf(l.Lent)[work.Slots],
			Capacity: resourcesOf(l.Node.Capacity), Reserved: resourcesOf(l.Reserved), Lent: resourcesOf(l.Lent),
		}
	}
	if err := p.measure(ctx, name, &load); err != nil {
		load.Notes = append(load.Notes, "What is used is not known: "+err.Error())
	}
	return load, nil
}

// loadOf returns what the scheduler has placed on a node, or nil if it does not know that node.
func (p *page) loadOf(ctx context.Context, node string) (*work.Load, error) {
	jobs, more := p.Jobs.(jobLoads)
	if path := "jobs/.dc/nodes"; !p.mayRead(ctx, path) {
		return nil, errHidden(path)
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	var found *work.Load
	for seen := 0; more; {
		loads, err := jobs.Loads(ctx, seen)
		if err != nil {
			return nil, err
		}
		for _, l := range loads {
			if l.Node.Name != node {
				continue
			}
			if found = l; l.Node.Live { // else a node that has joined later may have the name too
				return found, nil
			}
		}
		seen, more = seen+len(loads), len(loads) > 0
	}
	return found, nil
}

// measure fills in what the node's metrics say.
func (p *page) measure(ctx context.Context, node string, load *nodeLoad) error {
	if !p.mayRead(ctx, "metrics/query") {
		return errHidden("metrics/query")
	}
	cores, silent, err := p.byJob(ctx, fmt.Sprintf(
		`rate(dc_node_cpu_seconds_total{node=%q}[1m]) or rate(dc_job_cpu_seconds_total{node=%[1]q}[1m])`, node))
	if load.Missing = missingOf(silent); err != nil || len(silent) > 0 {
		return err
	}
	memory, silent, err := p.byJob(ctx,
		fmt.Sprintf(`dc_node_memory_used_bytes{node=%q} or dc_job_memory_bytes{node=%[1]q}`, node))
	if load.Missing = missingOf(silent); err != nil {
		return err
	}
	load.Used = usage{cores[""], memory[""]}
	// The series of a job stay for a while after its last task.
	maps.DeleteFunc(memory, func(job string, bytes *float64) bool { return job == "" || *bytes == 0 })
	jobs := slices.SortedFunc(maps.Keys(memory), func(a, b string) int {
		return cmp.Or(cmp.Compare(*memory[b], *memory[a]), strings.Compare(a, b))
	})
	for _, job := range first(jobs, pageRows) {
		load.Jobs = append(load.Jobs, jobUsage{usage{cores[job], memory[job]}, job})
	}
	load.Omitted = len(jobs) - len(load.Jobs)
	return nil
}

// byJob evaluates an expression now. The value that has no label job is that of "".
func (p *page) byJob(ctx context.Context, expr string) (values map[string]*float64, silent []string, _ error) {
	result, err := p.Metrics.Query(ctx, metrics.Query{Expr: expr, Lookback: usageAge})
	values = map[string]*float64{}
	for _, s := range result.Series {
		if value := s.Points[0].Value; !math.IsNaN(value) && !math.IsInf(value, 0) {
			values[s.Labels["job"]] = &value
		}
	}
	return values, result.Missing, err
}
