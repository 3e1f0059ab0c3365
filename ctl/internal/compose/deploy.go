package compose

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
)

const (
	// defaultReservation is the memory that is reserved for a service that names none. It is no limit.
	defaultReservation = 128 * dc.MiB
	// defaultMonitor is Docker's time for which a new task must be well before an update goes on.
	defaultMonitor = 5 * time.Second

	noLimit = "none" // as the memory-limit of a spec
)

// setDeployment translates how many tasks run, where, with what, and when they are replaced.
func (s *Service) setDeployment(r report, c *types.ServiceConfig) {
	deploy, p := orZero(c.Deploy), &s.spec
	p.Type, p.Count = "service", s.Replicas
	switch deploy.Mode {
	case "", "replicated":
	case "global":
		p.Type, p.Count = "system", 0
	default:
		r.refuse("deploy.mode", "%s: write a spec of type batch or each", deploy.Mode)
	}
	s.setResources(c, deploy.Resources)
	s.setUpdate(r, orZero(deploy.UpdateConfig))
	s.setRestart(r, c.Restart, deploy.RestartPolicy)
	s.setPlacement(r, deploy.Placement)
}

func (s *Service) setResources(c *types.ServiceConfig, resources types.Resources) {
	limits, reservations, p := orZero(resources.Limits), orZero(resources.Reservations), &s.spec
	p.CPU, p.CPULimit = reservations.NanoCPUs.Value(), cmp.Or(c.CPUS, limits.NanoCPUs.Value())
	if p.Pids = cmp.Or(c.PidsLimit, limits.Pids); p.Pids < 0 {
		p.Pids = 1 << 22 // the kernel's most
	}
	limit := max(0, cmp.Or(c.MemLimit, limits.MemoryBytes))
	reserved := cmp.Or(c.MemReservation, reservations.MemoryBytes, limit, defaultReservation)
	switch p.Memory = sizeText(reserved); limit {
	case 0:
		p.MemoryLimit = noLimit
	case reserved:
	default:
		p.MemoryLimit = sizeText(limit)
	}
	if c.ShmSize > 0 {
		p.Shm = sizeText(c.ShmSize)
	}
}

func sizeText(bytes types.UnitBytes) string { return fmt.Sprintf("%dM", (bytes+dc.MiB-1)/dc.MiB) }

func (s *Service) setUpdate(r report, c types.UpdateConfig) {
	u := &s.spec.Update
	u.Healthy = max(cmp.Or(c.Monitor, types.Duration(defaultMonitor)), c.Delay).String()
	if c.Parallelism != nil { // 0 is all at once
		u.Parallel = max(1, cmp.Or(int(min(*c.Parallelism, dc.MaxJobTasks)), s.Replicas))
	}
	if c.Order == "start-first" {
		u.Surge = max(1, u.Parallel)
	}
	switch c.FailureAction {
	case "":
	case "rollback", "pause":
		u.Rollback = new(c.FailureAction == "rollback")
	default:
		r.refuse("deploy.update_config.failure_action", "%s: use rollback or pause", c.FailureAction)
	}
}

// surges tells whether an update runs the old and the new task at the same time.
func (s *Service) surges() bool {
	s = s.task()
	return s.spec.Update.Surge > 0 || entry(entry(&s.extension, "update"), "surge") != nil
}

func (s *Service) setRestart(r report, short string, long *types.RestartPolicy) {
	p, key := &s.spec, "restart"
	condition, attempts, limited := strings.Cut(short, ":")
	if limited {
		var err error
		if p.Retries, err = strconv.ParseUint(attempts, 10, 32); err != nil {
			r.refuse(key, "%s is not on-failure:NUMBER", short)
		}
	}
	if long != nil {
		key, condition, p.Retries = "deploy.restart_policy", cmp.Or(long.Condition, "any"), orZero(long.MaxAttempts)
		p.Restart.Delay, p.Restart.Within = durationText(orZero(long.Delay)), durationText(orZero(long.Window))
	}
	switch condition {
	case "", "no", "none":
		p.Restart.On = "never"
	case "on-failure":
		p.Restart.On = "failure"
	case "always", "unless-stopped", "any":
	default:
		r.refuse(key, "%s is not no, on-failure, always or unless-stopped", condition)
	}
	if p.Restart.On != "" && p.Type == "system" {
		if p.Restart.On = ""; condition != "" {
			r.warn(key, "has no effect: with mode global, a task runs again whenever it ends")
		}
	}
	if p.Restart.On != "failure" && p.Retries > 0 {
		r.warn(key, "the number of attempts has no effect: it holds only with on-failure")
		p.Retries = 0
	}
}

var placementRule = lazyregexp.New(
	`^\s*node\.(hostname|role|platform\.(?:os|arch)|labels\.[^\s=!]+)\s*([=!]=)(.*)$`)

func (s *Service) setPlacement(r report, c types.Placement) {
	const key = "deploy.placement"
	p := &s.spec
	for _, rule := range c.Constraints {
		m := placementRule.FindStringSubmatch(rule)
		if m == nil {
			r.refuse(key, "%s: use node.hostname, node.role, node.platform or node.labels, with == or !=", rule)
			continue
		}
		label, value := strings.TrimPrefix(strings.TrimPrefix(m[1], "platform."), "labels."), strings.TrimSpace(m[3])
		switch {
		case m[1] == "hostname":
			label = "node"
		case m[1] == "role" && value == "manager":
			value = "member"
		case m[1] == "platform.arch":
			value = goArchitecture(value)
		}
		p.Constraints = append(p.Constraints, label+" "+m[2]+" "+value)
	}
	for i, preference := range c.Preferences {
		label, ok := strings.CutPrefix(preference.Spread, "node.labels.")
		if p.Spread = label; !ok || i > 0 {
			r.refuse(key, "%s: tasks are spread over one label, node.labels.NAME", preference.Spread)
		}
	}
	if p.Distinct = c.MaxReplicas == 1; c.MaxReplicas > 1 {
		r.warn(key, "max_replicas_per_node above 1 has no effect: tasks are spread evenly")
	}
}
