package compose

import (
	"cmp"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/jobspec"
)

// healthRetries is Docker's default number of failed checks after which a container is unhealthy.
const healthRetries = 3

// launchTime is what an update allows for placing a task and unpacking its image.
const launchTime = 5 * time.Minute

// UseImageCheck tells the service of its image's health check, which may be nil. Call it before [Service.Spec].
func (s *Service) UseImageCheck(check *jobspec.Check) {
	s.imageCheck = orZero(check)
	h := &s.spec.Health
	// A node uses the check of a task's image by itself, but not that of a sidecar's.
	if check == nil || h.Disable || h.isZero() && s.Host == nil || !s.spec.Docker {
		return
	}
	// As in Docker, the image gives each setting that the file leaves out, also if the file has a test of its own.
	either := func(file *types.Duration, image time.Duration) string {
		return durationText(cmp.Or(orZero(file), types.Duration(image)))
	}
	h.Interval, h.Timeout = either(s.check.Interval, check.Interval), either(s.check.Timeout, check.Timeout)
	h.Grace = either(s.check.StartPeriod, check.Grace)
	h.StartInterval = either(s.check.StartInterval, check.StartInterval)
	h.Failures = cmp.Or(h.Failures, uint64(min(check.Failures, jobspec.MaxRetries)))
	if len(h.Command) == 0 && entry(&s.extension, "health") == nil {
		h.Command = check.Command // or else a setting that equals a spec's default would count as left out
	}
}

// updatePolicy completes what the file says about updates. A new version may have migrated a volume in part, so the
// old one does not start on it unless the file asks for that.
func (s *Service) updatePolicy(volumes map[string]volume) update {
	u := s.spec.Update
	writes := entry(&s.extension, "volumes") != nil
	for _, v := range volumes {
		writes = writes || !v.ReadOnly
	}
	u.Rollback = cmp.Or(u.Rollback, new(!writes))
	u.Deadline = min(launchTime+s.StartTimeout(), jobspec.MaxTime).String()
	return u
}

// StartTimeout returns how long a task may take to become healthy: the start period, and then all retries of a check
// that times out. The image's check gives what the file leaves out. It is 0 if neither has a check. The
// slowest program of the task decides.
func (s *Service) StartTimeout() time.Duration {
	longest := s.ownStartTimeout()
	for _, side := range s.runningSidecars() {
		longest = max(longest, side.ownStartTimeout())
	}
	return longest
}

func (s *Service) ownStartTimeout() time.Duration {
	file, image := s.check, s.imageCheck
	if s.spec.Health.Disable || s.spec.Health.isZero() && !image.Wanted() {
		return 0
	}
	grace := cmp.Or(time.Duration(orZero(file.StartPeriod)), image.Grace)
	interval := cmp.Or(time.Duration(orZero(file.Interval)), image.Interval, healthInterval)
	timeout := cmp.Or(time.Duration(orZero(file.Timeout)), image.Timeout, healthTimeout)
	retries := cmp.Or(orZero(file.Retries), uint64(image.Failures), healthRetries)
	// Floating point cannot overflow here.
	total := float64(grace) + float64(retries)*(float64(interval)+float64(timeout))
	return time.Duration(min(total, float64(jobspec.MaxTime)))
}

func (h health) isZero() bool {
	return len(h.Command) == 0 && h.Interval+h.Timeout+h.Grace == "" && h.Failures == 0
}
