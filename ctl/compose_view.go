package ctl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
)

func composeConfig(ctx context.Context, c composeCall) error {
	_, services, err := c.translate(ctx)
	if err != nil || c.quiet {
		return err
	}
	var out bytes.Buffer
	services = slices.DeleteFunc(services, func(s *compose.Service) bool { return s.Replicas == 0 })
	for _, s := range withoutSidecars(services) {
		text, err := s.Spec()
		if err != nil {
			return err
		}
		if c.JSON {
			_ = json.NewEncoder(&out).Encode(struct { // it has only text
				Service   string               `json:"service"`
				Job       string               `json:"job"`
				DependsOn []compose.Dependency `json:"depends_on,omitempty"`
				Spec      string               `json:"spec"`
			}{s.Name, s.Job, s.DependsOn, string(text)})
			continue
		}
		if out.Len() > 0 {
			out.WriteString("---\n")
		}
		for _, d := range s.DependsOn {
			fmt.Fprintf(&out, "# depends on %s: %s\n", d.Service, d.Condition)
		}
		out.Write(text)
	}
	_, err = out.WriteTo(c.Stdout)
	return err
}

// jobs returns the project and the jobs of the named services, by default of all.
func (c composeCall) jobs(ctx context.Context, services []string) (*composeProject, []*composeJob, error) {
	p, err := c.project(ctx)
	if err != nil {
		return nil, nil, err
	}
	jobs, err := p.jobsOf(services)
	if len(services) == 0 {
		jobs = withSidecars(jobs)
	}
	return p, jobs, err
}

func composePs(ctx context.Context, c composeCall) error {
	p, jobs, err := c.jobs(ctx, c.args)
	if err != nil {
		return err
	}
	t := &table{columns: []string{"service", "job", "task", "state", "node", "ready", "exit", "ports", "reason"}}
	for _, j := range jobs {
		tasks, err := c.readTable(j.dir + "/ps")
		if err != nil {
			return err
		}
		ports := p.publishedPorts(j)
		for _, row := range tasks.rows {
			own := j.describeSidecar(tasks.cell(row, "task"))
			cell := func(column string) string { return cmp.Or(own[column], tasks.cell(row, column)) }
			t.rows = append(t.rows, []string{
				j.service, filepath.Base(j.dir), cell("task"), cell("state"), cell("node"), cell("ready"), cell("exit"),
				cmp.Or(strings.Join(ports[cell("task")], ","), "-"), cell("reason"),
			})
		}
	}
	return t.print(c.Stdout, c.JSON)
}

// publishedPorts lists them by ready task, as ADDRESS:PORT->PORT, followed by /udp if that applies.
func (p *composeProject) publishedPorts(j *composeJob) map[string][]string {
	byTask := map[string][]string{}
	latest, err := jobspec.Parse(j.spec)
	if err != nil || len(latest.Publish) == 0 || j.program != "" {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(p.jobs, "../svc", latest.Name)) // an ended job has none
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		node, _, _ := net.SplitHostPort(words[0])
		spec, ports := j.taskPorts(words[1])
		if spec == nil {
			continue
		}
		for _, port := range spec.Published(ports) {
			host, protocol := node, ""
			if port.Loopback {
				host = jobspec.Loopback
			}
			if port.UDP {
				protocol = "/udp"
			}
			from, to := net.JoinHostPort(host, strconv.Itoa(port.Number)), spec.Ports[spec.Port(port.Name)].Number
			byTask[words[1]] = append(byTask[words[1]], fmt.Sprintf("%s->%d%s", from, to, protocol))
		}
	}
	return byTask
}

// taskPorts reads which ports of its node a task has, and the spec of its version. One that has just gone has no spec.
func (j *composeJob) taskPorts(task string) (spec *jobspec.Spec, ports []uint32) {
	status, _ := os.ReadFile(filepath.Join(j.dir, "tasks", task, "status"))
	for line := range strings.Lines(string(status)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "version":
			if text, err := os.ReadFile(filepath.Join(j.dir, "versions", value)); err == nil {
				spec, _ = jobspec.Parse(text)
			}
		case "ports":
			for word := range strings.FieldsSeq(value) {
				port, _ := strconv.ParseUint(word, 10, 16)
				ports = append(ports, uint32(port))
			}
		}
	}
	return spec, ports
}

func composeLogs(ctx context.Context, c composeCall) error {
	p, jobs, err := c.jobs(ctx, c.args)
	if err != nil {
		return err
	}
	jobs = slices.DeleteFunc(jobs, func(j *composeJob) bool { return !j.endless() }) // those of run
	return p.printLogs(ctx, jobs, c.follow, c.tail)
}

func (p *composeProject) printLogs(ctx context.Context, jobs []*composeJob, follow bool, tail *int) error {
	var printing sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	if !follow {
		group.SetLimit(1)
	}
	for _, j := range jobs {
		group.Go(func() error {
			env := *p.Env
			env.Stdout = &serviceLog{env: p.Env, job: j, printing: &printing}
			l := &logs{env: &env, dir: j.dir, names: []string{"log"}}
			defer l.close()
			if tail != nil {
				if err := l.printTail(*tail, j.ownLines); err != nil || !follow {
					return err
				}
			}
			if !follow {
				return l.look()
			}
			return untilEnd(ctx, j.dir, l.look)
		})
	}
	return group.Wait()
}

// A serviceLog prints the whole lines of a job's log, which begin with the task, under the service's name.
type serviceLog struct {
	env      *Env
	job      *composeJob
	printing *sync.Mutex
	rest     []byte
}

func (l *serviceLog) Write(text []byte) (int, error) {
	l.rest = append(l.rest, text...)
	end := bytes.LastIndexByte(l.rest, '\n') + 1
	var out bytes.Buffer
	for line := range strings.Lines(string(l.job.ownLines(l.rest[:end]))) {
		if l.job.program != "" {
			line = strings.Replace(line, "| "+l.job.program+"| ", "| ", 1)
		}
		if !l.env.JSON {
			out.WriteString(l.job.service + "-" + line)
			continue
		}
		o := logObject(strings.TrimSuffix(line, "\n"))
		_ = json.NewEncoder(&out).Encode(map[string]string{"service": l.job.service, "task": o.Task, "line": o.Line})
	}
	l.rest = l.rest[end:]
	l.printing.Lock()
	defer l.printing.Unlock()
	_, err := out.WriteTo(l.env.Stdout)
	return len(text), err
}

func composeExec(ctx context.Context, c composeCall) error {
	if len(c.args) > 1 && c.args[1] == "--" {
		c.args = slices.Delete(c.args, 1, 2)
	}
	if len(c.args) < 2 || c.index < 1 {
		return usagef("compose exec needs a service and a command, and --index counts from 1")
	}
	j, tasks, err := c.runningTasks(ctx, c.args[0])
	if err != nil {
		return err
	}
	o := &execOptions{terminal: c.terminal, process: c.process, program: j.program, stream: true}
	return o.run(ctx, c.Env, append([]string{filepath.Base(j.dir), tasks[0]}, c.args[1:]...))
}

// runningTasks returns the task of a service that --index names, or else all that run. There is at least one.
func (c composeCall) runningTasks(ctx context.Context, service string) (_ *composeJob, running []string, _ error) {
	_, jobs, err := c.jobs(ctx, []string{service})
	if err != nil {
		return nil, nil, err
	}
	tasks, err := c.readTable(jobs[0].dir + "/ps")
	if err != nil {
		return nil, nil, err
	}
	for _, row := range tasks.rows {
		if tasks.cell(row, "state") == "running" {
			running = append(running, tasks.cell(row, "task"))
		}
	}
	if len(running) < max(c.index, 1) {
		return nil, nil, fmt.Errorf("%s has %d running tasks; see `dcctl compose ps`", service, len(running))
	}
	if c.index > 0 {
		running = running[c.index-1 : c.index]
	}
	return jobs[0], running, nil
}
