package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/proc"
)

// minTopInterval keeps the kernel's unit of processor time, 10 ms, from dominating the rates.
const minTopInterval = 100 * time.Millisecond

type topOptions struct {
	psOptions
	every time.Duration
	once  bool
}

func topCommand() *Command {
	return &Command{
		Noun: "top", Args: "[REGEXP]",
		Short: "show the busiest nodes, jobs and processes on the full screen",
		Long: "CPU is the percentage of one core since the previous update. The figures of a node or job are the " +
			"sums of its processes. While tasks hold GPUs, the column gpus has their numbers, with the job or node. " +
			"If the output is not a terminal, or with --json, the tables are printed once, " +
			"after two readings.\n\n" + topKeys +
			"\nWith plain tools: watch 'sort -k7,7gr /dc/proc/.dc/ps | head -20'",
		Example: "dcctl top\ndcctl top --job web --sort rss\ndcctl top --once --limit 5",
		Flags: func(fs *flag.FlagSet) any {
			o := &topOptions{}
			o.addFlags(fs, proc.ByCPU)
			fs.DurationVar(&o.every, "every", time.Second, "`time` between updates")
			fs.BoolVar(&o.once, "once", false, "print the tables once, also on a terminal")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) (err error) {
			o := opts.(*topOptions)
			if err := o.finish(args); err != nil {
				return err
			}
			if o.every < minTopInterval {
				return usagef("--every must be at least %s", minTopInterval)
			}
			if env.Mount, err = env.mount(); err != nil {
				return err
			}
			s := &sampler{env: env, filter: o.filter}
			if o.once || env.JSON || screen(env.Stdout) == nil || env.Getenv("TERM") == "dumb" {
				return printTop(ctx, env, o, s)
			}
			return runTopScreen(ctx, o, s)
		},
	}
}

// A sampler reads the processes, and replaces their CPU by the rate since its previous reading.
type sampler struct {
	env    *Env
	filter proc.Filter
	before map[proc.Ref]cpuTime
	gpus   gpuReader
}

type cpuTime struct{ usedMs, ageMs int64 }

func (s *sampler) next(ctx context.Context) (*listing, error) {
	s.gpus.start(s.env)
	l, err := readProcesses(ctx, s.env, s.filter)
	if err == nil {
		s.setRates(l.processes)
		l.gpus = s.gpus.of(l)
	}
	return l, err
}

// setRates leaves the average over its life to a process that is new. Both times come from the process's node, so a
// late answer does not distort the rate.
func (s *sampler) setRates(list []proc.Process) {
	now := make(map[proc.Ref]cpuTime, len(list))
	for i := range list {
		p := &list[i]
		if p.Started.IsZero() { // it is blocked, and its times are unknown
			continue
		}
		now[p.Ref()] = cpuTime{p.CPUMs, p.AgeMs}
		if before, ok := s.before[p.Ref()]; ok && p.AgeMs > before.ageMs {
			p.CPU = tenths(100 * float64(max(0, p.CPUMs-before.usedMs)) / float64(p.AgeMs-before.ageMs))
		}
	}
	s.before = now
}

func tenths(x float64) float64 { return math.Round(10*x) / 10 }

// A total is the sum of the processes of one node or one job.
type total struct {
	Node      string  `json:"node,omitempty"`
	Job       string  `json:"job,omitempty"`
	Tasks     int     `json:"tasks"`
	Processes int     `json:"processes"`
	Running   int     `json:"running"`
	CPU       float64 `json:"cpu"`
	RSSBytes  int64   `json:"rss"`
}

// An overview is the three tables of top.
type overview struct {
	Nodes     []total        `json:"nodes"`
	Jobs      []total        `json:"jobs"`
	Processes []proc.Process `json:"processes"`
	Missing   []string       `json:"missing"`
	GPUs      []heldGPU      `json:"gpus,omitempty"`
}

func newOverview(l *listing, o *psOptions) overview {
	return overview{
		Nodes:     totals(l.processes, o, func(p *proc.Process) total { return total{Node: p.Node} }),
		Jobs:      totals(l.processes, o, func(p *proc.Process) total { return total{Job: p.Job} }),
		Processes: o.arrange(append([]proc.Process{}, l.processes...)),
		Missing:   append([]string{}, l.missing...),
		GPUs:      l.gpus,
	}
}

// totals sums processes by the empty total that group gives for each. Those for which it has no name are left out.
func totals(list []proc.Process, o *psOptions, group func(*proc.Process) total) []total {
	type task struct {
		node, job string
		number    uint32
	}
	sums, counted := map[total]total{}, map[task]bool{}
	for i := range list {
		p := &list[i]
		key := group(p)
		if key == (total{}) {
			continue
		}
		t := cmp.Or(sums[key], key)
		t.Processes, t.CPU, t.RSSBytes = t.Processes+1, tenths(t.CPU+p.CPU), t.RSSBytes+p.RSSBytes
		if p.State == "R" {
			t.Running++
		}
		if p.Task != nil && !counted[task{p.Node, p.Job, *p.Task}] {
			counted[task{p.Node, p.Job, *p.Task}] = true
			t.Tasks++
		}
		sums[key] = t
	}
	sorted := slices.AppendSeq([]total{}, maps.Values(sums))
	slices.SortFunc(sorted, func(a, b total) (c int) {
		switch o.order {
		case proc.ByCPU:
			c = cmp.Compare(b.CPU, a.CPU)
		case proc.ByRSS:
			c = cmp.Compare(b.RSSBytes, a.RSSBytes)
		}
		return cmp.Or(c, proc.CompareNames(a.Node+a.Job, b.Node+b.Job))
	})
	if o.reverse {
		slices.Reverse(sorted)
	}
	return sorted
}

func totalTable(name string, list []total) *table {
	t := &table{columns: []string{name, "tasks", "processes", "running", "cpu", "rss"}}
	for _, s := range list {
		t.rows = append(t.rows, []string{
			s.Node + s.Job, strconv.Itoa(s.Tasks), strconv.Itoa(s.Processes), strconv.Itoa(s.Running),
			fmt.Sprintf("%.1f", s.CPU), bytesText(uint64(s.RSSBytes)),
		})
	}
	return t
}

// twice returns the second of two readings, whose rates are those of the pause between them.
func (s *sampler) twice(ctx context.Context, pause time.Duration) (*listing, error) {
	if _, err := s.next(ctx); err != nil {
		return nil, err
	}
	if !retry.Sleep(ctx, pause) {
		return nil, ctx.Err()
	}
	return s.next(ctx)
}

func printTop(ctx context.Context, env *Env, o *topOptions, s *sampler) error {
	done := showWaiting(env)
	l, err := s.twice(ctx, o.every)
	if done(); err != nil {
		return err
	}
	defer l.warn(env)
	v := newOverview(l, &o.psOptions)
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(v)
	}
	for _, t := range []*table{totalTable("node", v.Nodes), totalTable("job", v.Jobs)} {
		if err := withGPUs(t, v.GPUs).print(env.Stdout, false); err != nil {
			return err
		}
		fmt.Fprintln(env.Stdout)
	}
	return printCut(env.Stdout, processTable(v.Processes))
}
