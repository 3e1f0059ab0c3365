package cell

import (
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"time"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

type simulation struct {
	*World
	load  *Workload
	out   io.Writer
	curve []Point
}

// A Point says how many tasks there were after some time.
type Point struct {
	After time.Duration
	Tasks int
}

const phaseFormat = "%-22s %9v %8v %8v %10v %12v %9v %9v %9v %8v\n"

// Simulate fills a cell, loses nodes, gets them back and offers more than fits, and prints tables and a plot. It fails if a task waits that would fit. It
// gives the [Packing] after the first fill.
func Simulate(load *Workload, out io.Writer) (packing float64, err error) {
	s := &simulation{World: NewWorld(), load: load, out: out}
	fmt.Fprintf(out, "%d nodes, %d jobs, %d tasks, which ask for %.0f%% of the cores and %.0f%% of the memory\n", len(load.Nodes), len(load.Jobs), load.Tasks, 100*cpuAsked, 100*memoryAsked)
	fmt.Fprintf(out, phaseFormat, "", "placed", "evicted", "waiting", "scheduler", "decisions/s", "plan p50", "plan p99", "applying", "packing")
	half := &simulation{World: NewWorld(), load: load, out: out} // where placing all does not by itself pack well
	half.registerAll()
	if err := half.phase("(half the jobs only)", func() { half.submit(load.Jobs[:len(load.Jobs)/2], "j") }); err != nil {
		return 0, err
	}
	s.registerAll()
	if err := s.phase("all jobs at once", func() { s.submit(load.Jobs, "j") }); err != nil {
		return 0, err
	}
	packing, fill := s.packing(), s.curve
	one, why := s.latencies()
	for _, p := range []struct {
		name string
		do   func()
	}{
		{"5% of the nodes lost", s.loseSome},
		{"and back", s.registerAll},
		{"10% more jobs", func() { s.submit(load.Jobs[:len(load.Jobs)/10], "more") }},
		{"5% of batch tasks end", s.endSome},
	} {
		if err := s.phase(p.name, p.do); err != nil {
			return 0, err
		}
	}
	fmt.Fprintf(out, "\n%-46s %9v %9v\n", "in the full cell", "p50", "p99")
	fmt.Fprintf(out, "%-46s %9v %9v\n", "a service of one task: submit, plan, apply", percentile(one, 50), percentile(one, 99))
	fmt.Fprintf(out, "%-46s %9v %9v\n", "why, of a task that fits nowhere", percentile(why, 50), percentile(why, 99))
	before, began := heap(), time.Now()
	next := s.Successor()
	fmt.Fprintf(out, "a new leader reads the cell in %v, into %d MiB\n\n", time.Since(began).Round(time.Millisecond), (heap()-before)/dc.MiB)
	runtime.KeepAlive([]any{s, next})
	Plot(out, "tasks placed, by the scheduler's time", fill)
	return packing, nil
}

func heap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func (s *simulation) registerAll() {
	for _, n := range s.load.Nodes {
		if known := s.Cell.Node(n.Id); known == nil || !known.Live {
			s.Register(n)
		}
	}
}

func (s *simulation) submit(jobs []Job, prefix string) {
	for _, j := range jobs {
		must(0, s.Submit(j.UID, strings.Replace(j.Spec, "name=j", "name="+prefix, 1)))
	}
}

func (s *simulation) loseSome() {
	var lost []*work.Node
	for _, n := range s.Cell.Nodes()[:len(s.load.Nodes)/20] {
		lost = append(lost, n.Node)
	}
	s.Lose(lost...)
}

func (s *simulation) endSome() {
	s.Report(work.Outcome_SUCCEEDED, false, func(a scheduler.Allocation) bool { return a.Version.Kind == work.Job_BATCH && a.Task().Fence%20 == 0 })
}

// phase does something, lets the cell come to rest, and prints a line.
func (s *simulation) phase(name string, do func()) error {
	s.SetClock(s.Clock() + time.Minute.Milliseconds())
	s.Scheduling, s.Applying, s.curve = 0, 0, nil
	do()
	var plans []time.Duration
	placed, evicted := 0, 0
	for {
		before := s.Scheduling
		if p := s.Step(); p != nil {
			placed, evicted = placed+p.Steps()-len(p.Evictions)-len(p.Decisions), evicted+len(p.Evictions)
			plans, s.curve = append(plans, s.Scheduling-before), append(s.curve, Point{s.Scheduling, placed})
		} else if s.Obey() == 0 {
			break
		}
	}
	waiting, err := s.waiting()
	fmt.Fprintf(s.out, phaseFormat, name, placed, evicted, waiting, s.Scheduling.Round(time.Millisecond), int(float64(placed+evicted)/s.Scheduling.Seconds()),
		percentile(plans, 50), percentile(plans, 99), s.Applying.Round(time.Millisecond), fmt.Sprintf("%.1f%%", 100*s.packing()))
	return err
}

func (s *simulation) loads() (all []*work.Load) {
	for _, n := range s.Cell.Nodes() {
		all = append(all, s.Cell.Load(n))
	}
	return all
}

func (s *simulation) packing() float64 { return Packing(s.loads()) }

// waiting counts the tasks without a node, and tries each on every node, without the scheduler's help.
// Reserved capacity does not count for batch tasks.
func (s *simulation) waiting() (tasks uint32, err error) {
	loads := s.loads()
	for id := range uint64(2*len(s.load.Jobs) + probes + 2) {
		j := s.Cell.Job(id)
		if j == nil || j.Pending() == 0 {
			continue
		}
		v, room := j.Versions[j.Version], uint32(0)
		for _, l := range loads {
			free := work.AmountOf(l.Node.Capacity)
			if v.Kind == work.Job_BATCH {
				free.Add(-1, s.Cell.Node(l.Node.Id).Kept())
			}
			unmet := func(c jobspec.Constraint) bool { return !c.Matches(l.Node.Labels[c.Label]) }
			for free.Add(-1, work.AmountOf(l.Reserved)); l.Node.Live && free.Covers(&v.Need) && !slices.ContainsFunc(v.Constraints, unmet); free.Add(-1, v.Need) {
				room++
			}
		}
		if tasks += j.Pending(); room >= j.Pending() || room > 0 && !v.Together {
			err = fmt.Errorf("%d tasks of %s wait, and there is room for %d", j.Pending(), j.Name, room)
		}
	}
	return tasks, err
}

const probes = 500

// latencies times single jobs, and takes them away again.
func (s *simulation) latencies() (one, why []time.Duration) {
	must(0, s.Submit(0, "#!/bin/true\n#dc name=huge cpu=1000 constraint='zone != z0'"))
	huge := s.Cell.Job(s.Named("huge").Id)
	s.Step()
	for range probes {
		began := time.Now()
		must(0, s.Submit(0, "#!/bin/true\n#dc name=probe type=service cpu=0.25 memory=256M spread=rack"))
		p := s.Step().Placements[0]
		one, began = append(one, time.Since(began)), time.Now()
		scheduler.Why(s.Cell, huge, s.Clock())
		why = append(why, time.Since(began))
		must(0, s.Control(&work.Control{Job: p.Job, Verb: work.Control_KILL}))
		s.report([]*work.Outcome{{Job: p.Job, Fence: s.Cell.Job(p.Job).Tasks[0].Fence, Node: p.Nodes[0], What: work.Outcome_STOPPED}})
	}
	must(0, s.Control(&work.Control{Job: huge.Id, Verb: work.Control_KILL}))
	return one, why
}

func percentile(all []time.Duration, p int) time.Duration {
	if len(all) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(all))[len(all)*p/100].Round(10 * time.Microsecond)
}

// Plot draws a rising curve, of at least one point, in text.
func Plot(out io.Writer, title string, curve []Point) {
	const columns, rows = 72, 10
	last := curve[len(curve)-1]
	fmt.Fprintln(out, title)
	for row := rows; row > 0; row-- {
		tasks := last.Tasks * row / rows
		reached := curve[slices.IndexFunc(curve, func(p Point) bool { return p.Tasks >= tasks })].After
		blank := int((columns - 1) * reached / last.After)
		fmt.Fprintf(out, "%9d |%s%s\n", tasks, strings.Repeat(" ", blank), strings.Repeat("#", columns-blank))
	}
	fmt.Fprintf(out, "%9s +%s\n%11d%*v\n", "", strings.Repeat("-", columns), 0, columns, last.After.Round(time.Millisecond))
}
