package kube

import (
	"cmp"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// templatePaths say where each kind of workload has the spec of its pods.
var templatePaths = map[string]string{
	"Deployment": "spec.template.spec", "ReplicaSet": "spec.template.spec", "DaemonSet": "spec.template.spec",
	"ReplicationController": "spec.template.spec", "StatefulSet": "spec.template.spec", "Job": "spec.template.spec",
	"CronJob": "spec.jobTemplate.spec.template.spec", "Pod": "spec",
}

// Defaults of Kubernetes.
const (
	defaultBackoffLimit     = 6
	defaultProgressDeadline = 600
	defaultGraceSeconds     = 30
)

// A workload is an object that becomes a job.
type workload struct {
	c             *conversion
	object        *object
	pod, metadata *field // of its pods
	labels        map[string]string
	spec          spec

	replicas   int
	podName    string // if it is known
	subdomain  string
	containers []*container // the one that becomes the command is first
	portNames  map[string]int

	scratchTargets map[scratchPart]string
	network        network
}

func newWorkload(c *conversion, o *object) *workload {
	w := &workload{c: c, object: o, replicas: 1, spec: spec{Type: "service", Docker: true}}
	w.pod = o.get(strings.Split(templatePaths[o.kind], ".")...)
	w.metadata = w.pod.parent.get("metadata")
	w.labels = w.metadata.get("labels").textMap()
	return w
}

func (w *workload) endless() bool { return w.spec.Type == "service" || w.spec.Type == "system" }

// setController converts how many pods run, and when they are replaced.
func (w *workload) setController() {
	s, f := &w.spec, w.object.get("spec")
	switch w.object.kind {
	case "Deployment":
		w.setReplicas(f)
		w.setDeploymentStrategy(f)
	case "ReplicaSet", "ReplicationController":
		w.setReplicas(f)
	case "StatefulSet":
		w.setReplicas(f)
		w.setStatefulSet(f)
	case "DaemonSet":
		w.setDaemonSet(f)
	case "Job":
		w.setJob(f)
	case "CronJob":
		w.setJob(f.get("jobTemplate", "spec"))
		w.setSchedule(f)
	case "Pod":
		w.setBarePod(f)
	}
	if w.replicas == 1 && w.podName == "" && s.Type != "cron" { // each run has another name
		w.podName = s.Name
	}
	if w.endless() {
		w.pod.get("restartPolicy").allow("must be Always", "Always")
		f.get("selector").take() // a job knows its tasks
		s.Update.Rollback = new(false)
		if ready := f.get("minReadySeconds").number(0); ready > 0 {
			s.Update.Healthy = seconds(ready)
		}
	}
}

func (w *workload) setReplicas(f *field) {
	replicas := f.get("replicas")
	if w.replicas = replicas.number(1); w.replicas == 0 || w.replicas > dc.MaxJobTasks {
		replicas.leave("a job has 1 to %d tasks, and the spec has one; for none, do not run it", dc.MaxJobTasks)
		w.replicas = 1
	}
	w.spec.Count = w.replicas
}

func (w *workload) setDeploymentStrategy(f *field) {
	u, strategy := &w.spec.Update, f.get("strategy")
	u.Deadline = seconds(max(1, f.get("progressDeadlineSeconds").number(defaultProgressDeadline)))
	f.get("paused").forbid("a job cannot hold back its updates")
	if strategy.get("type").text() == "Recreate" {
		if u.Parallel = w.replicas; w.replicas > 1 {
			strategy.get("type").leave("a new task may start before the last old one has ended")
		}
		return
	}
	strategy.get("type").allow("must be RollingUpdate or Recreate", "RollingUpdate")
	rolling := strategy.get("rollingUpdate")
	u.Surge = min(share(rolling.get("maxSurge"), "25%", w.replicas, true), w.replicas, dc.MaxPlanSteps)
	u.Parallel = min(share(rolling.get("maxUnavailable"), "25%", w.replicas, false), w.replicas)
}

// share reads a number, or a percentage of total.
func share(f *field, otherwise string, total int, roundUp bool) int {
	digits, isPercentage := strings.CutSuffix(cmp.Or(f.text(), otherwise), "%")
	n, err := strconv.ParseUint(digits, 10, 31)
	switch {
	case err != nil:
		f.leave("must be a number or a percentage")
		return 1
	case !isPercentage:
		return int(n)
	case roundUp:
		return (int(n)*total + 99) / 100
	}
	return int(n) * total / 100
}

func (w *workload) setStatefulSet(f *field) {
	w.subdomain = f.get("serviceName").text()
	if w.replicas > 1 {
		f.get("replicas").leave("each task gets its own disks, but its peers cannot reach it by a name of its own")
	} else {
		w.podName = w.object.Name() + "-0"
	}
	f.get("podManagementPolicy").take() // it orders several pods
	strategy := f.get("updateStrategy")
	strategy.get("type").allow("a new spec replaces the tasks at once", "RollingUpdate")
	strategy.get("rollingUpdate", "partition").allow("use update.canary", "0")
	strategy.get("rollingUpdate", "maxUnavailable").allow("use update.parallel", "1")
	for _, when := range f.get("persistentVolumeClaimRetentionPolicy").entries() {
		when.allow("a disk stays until you remove it", "Retain")
	}
}

func (w *workload) setDaemonSet(f *field) {
	w.spec.Type, w.replicas = "system", 0
	strategy := f.get("updateStrategy")
	strategy.get("type").allow("a new spec replaces the tasks at once", "RollingUpdate")
	strategy.get("rollingUpdate", "maxSurge").allow("a node has one task of a system job at a time", "0", "0%")
	unavailable := strategy.get("rollingUpdate", "maxUnavailable")
	if strings.HasSuffix(unavailable.text(), "%") {
		unavailable.note("the number of nodes is not known, so one task is replaced at a time")
	} else {
		w.spec.Update.Parallel = min(unavailable.number(0), dc.MaxJobTasks)
	}
}

func (w *workload) setJob(f *field) {
	s := &w.spec
	parallel := f.get("parallelism").number(1)
	w.replicas = f.get("completions").number(parallel)
	if parallel == 0 || w.replicas == 0 || w.replicas > dc.MaxJobTasks {
		f.get("completions").leave("a job has 1 to %d tasks, of which at least one runs", dc.MaxJobTasks)
		parallel, w.replicas = 1, 1
	}
	backoff := f.get("backoffLimit")
	if s.Type, s.Retries = "batch", backoff.number(defaultBackoffLimit); s.Retries > jobspec.MaxRetries {
		s.Retries = jobspec.MaxRetries
		backoff.leave("a task has up to %d retries (MaxRetries)", jobspec.MaxRetries)
	}
	if w.replicas > 1 {
		s.Count, s.Parallel, s.MaxFailures = w.replicas, min(parallel, w.replicas), 1
		if why := "each task has %d retries, and not all tasks together"; s.Retries == defaultBackoffLimit {
			backoff.note(why, s.Retries)
		} else if s.Retries > 0 {
			backoff.leave(why, s.Retries)
		}
		if !f.get("completions").exists() {
			f.get("parallelism").leave("the job succeeds only if all its tasks do, and not if one does")
		}
	}
	if deadline := f.get("activeDeadlineSeconds"); deadline.number(0) > 0 {
		s.carry(deadline, func(s *spec) { s.Time = seconds(deadline.number(0)) })
		if s.Retries > 0 || w.replicas > 1 {
			deadline.leave("it limits each attempt of a task, and not the whole job")
		}
	}
	labelSelector(f.get("selector")) // a job knows its tasks
	f.get("manualSelector").take()
	f.get("podReplacementPolicy").allow("must be Failed or TerminatingOrFailed", "Failed", "TerminatingOrFailed")
	f.get("completionMode").allow("read DC_INDEX in place of JOB_COMPLETION_INDEX", "NonIndexed")
	f.get("suspend").forbid("a job starts when it is submitted")
	w.pod.get("restartPolicy").allow("must be Never or OnFailure", "Never", "OnFailure")
}

func (w *workload) setSchedule(f *field) {
	schedule := f.get("schedule").text()
	if zone := f.get("timeZone").text(); zone != "" {
		schedule = "CRON_TZ=" + zone + " " + schedule
	}
	w.spec.Type, w.spec.Schedule = "cron", schedule
	const never = "runs never overlap here: one that is due waits for the one before"
	policy := f.get("concurrencyPolicy")
	if policy.allow(never, "Forbid", "Allow"); cmp.Or(policy.text(), "Allow") == "Allow" {
		policy.note(never)
	}
	f.get("suspend").forbid("the schedule holds once the job is submitted; stop the job to suspend it")
}

func (w *workload) setBarePod(f *field) {
	w.podName = w.object.Name()
	switch f.get("restartPolicy").text() {
	case "Never":
		w.spec.Type = "batch"
	case "OnFailure":
		w.spec.Type, w.spec.Retries = "batch", jobspec.MaxRetries
	}
}

// addDisruptionBudget limits the tasks that a drain takes at a time.
func (c *conversion) addDisruptionBudget(o *object) {
	f := o.get("spec")
	if !f.get("selector").exists() {
		return
	}
	workloads := c.selected(o, labelSelector(f.get("selector")))
	if len(workloads) > 1 {
		f.get("selector").leave("it selects %d workloads, and each job has a limit of its own", len(workloads))
	}
	for _, w := range workloads {
		limit := f.get("maxUnavailable")
		allowed := share(limit, "1", max(1, w.replicas), true)
		if least := f.get("minAvailable"); least.exists() {
			limit, allowed = least, w.replicas-share(least, "0", w.replicas, true)
		}
		switch u := &w.spec.Update; {
		case allowed < 1 || !w.endless():
			limit.leave("a drain moves a task even if no other is left")
		case u.Surge > 0: // parallel then holds only for drains
			u.Parallel = min(allowed, w.replicas)
		default:
			u.Parallel = min(allowed, u.Parallel)
		}
	}
}
