package compose

import (
	"cmp"
	"time"

	"missingos/scheduler/jobspec"
)

// healthRetries is Docker's default number of failed checks after which a container is unhealthy.
const healthRetries = 3

// UseImageCheck tells the service of its image's health check, which may be nil. Call it before [Service.Spec].
func (s *Service) UseImageCheck(check *jobspec.Check) { s.imageCheck = orZero(check) }

// StartTimeout returns how long a task may take to become healthy: the start period, and then all retries of a check
// that times out. The image's check gives what the file leaves out. It is 0 if neither has a check.
func (s *Service) StartTimeout() time.Duration {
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
