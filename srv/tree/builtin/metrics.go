package builtin

import (
	"missingos/fs/metricsfs"
	"missingos/fs/synth"
	"missingos/scheduler/driver"
	"missingos/srv/dc/chans"
	"missingos/srv/metrics"
	"missingos/srv/pki"
	"missingos/srv/tree"
)

// metricsTree is /dc/metrics. It uses the data and jobs trees.
func (b *set) metricsTree() tree.Tree {
	return tree.Tree{Name: "metrics", Open: func(env *tree.Env) (tree.Parts, error) {
		service, err := metrics.New(metrics.Config{
			MissingSources: b.missingSources,

			Settings: b.settings.Metrics, Env: env, Files: b.stash, Tasks: b.measuredTasks, Disks: b.store.Disks,
			RuleStore: b.files, VolumeUse: b.tasks.MeasureDiskUse,
			Quotas: metrics.QuotaSources{
				Dirs: b.dataFS.FillingQuotas, Table: b.tables.BytesByGroup, Topic: b.topics.StatIn,
			},
		})
		if err != nil {
			return tree.Parts{}, err
		}
		b.metrics = service
		b.tasks.Extend(driver.Extension{
			Began: func(p *driver.Process) { service.TaskBegan(p.Task().Job) },
			Ended: func(p *driver.Process) {
				t := p.Task()
				service.TaskEnded(metrics.Task{Job: t.Job, Fence: t.Fence, Adopted: p.Adopted()}, p.CPUTime())
			},
		})
		return tree.Parts{
			Dirs:     map[string]synth.Dir{"metrics": metricsfs.New(service)},
			Register: service.Register,
			Guard:    service.Guard(),
			HTTP:     service.Handlers(),
			Run:      []tree.Loop{service.Run},
			Close:    service.Close,
		}, nil
	}}
}

// measuredTasks lists the tasks that have started. One that is still being prepared has nothing to measure or scrape.
func (b *set) measuredTasks() (tasks []metrics.Task) {
	for _, p := range b.tasks.Running() {
		t := p.Task()
		if !chans.Closed(p.Started()) {
			continue
		}
		task := metrics.Task{Job: t.Job, Index: t.Attempt.Task, Fence: t.Fence, Adopted: p.Adopted(), Usage: p.Usage}
		task.Owner = t.Owner.GetUid()
		if t.Spec != nil {
			task.Ingress = pki.Job{Name: t.Job, UID: t.Owner.GetUid(), Host: t.Spec.Host}.IsIngress()
			task.Service = t.Spec.Kind.Endless()
			if at := t.Spec.Port(t.Spec.Metrics); t.Spec.Metrics != "" && at >= 0 && at < len(t.Ports) {
				task.Port, task.Path = t.ListenPort(at), t.Spec.MetricsPath
			}
			if t.Spec.Private {
				task.Dial = p.Dial
			}
		}
		tasks = append(tasks, task)
	}
	return tasks
}
