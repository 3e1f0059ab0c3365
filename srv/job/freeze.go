package job

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// The limits of a freeze.
const (
	MinFreeze            = time.Second
	MaxFreeze            = 24 * time.Hour
	MaxFreezeReasonBytes = 1024
)

// checkFreeze accepts nil, which is no freeze.
func (c *Config) checkFreeze(f *work.Freeze) error {
	switch {
	case f == nil:
		return nil
	case f.ForMs < MinFreeze.Milliseconds() || f.ForMs > MaxFreeze.Milliseconds():
		return dc.Errorf(dc.Invalid, "", "", "the duration must be between %s and %gh", MinFreeze, MaxFreeze.Hours())
	case len(f.Reason) > MaxFreezeReasonBytes:
		return dc.Errorf(dc.TooLarge, "", "", "the reason exceeds the limit of %d bytes", MaxFreezeReasonBytes)
	}
	return c.Formats.Check(dc.Format012)
}

// hidePrivate removes from records that were just read what only those may see who may debug the job. The reason of a
// freeze can quote the job's output.
func (c *Config) hidePrivate(p dc.Principal, jobs ...*work.Job) {
	for _, j := range jobs {
		if c.hideBreakpoints(p, j); j.GetFreeze() == nil {
			continue
		}
		allowed := c.Auth.Rules().Decide(p, dc.VerbRead, "debug/"+j.Name+"/status", false).Allow
		if !allowed || checkOwner(p, j.Name, j.Owner) != nil {
			j.Freeze.Reason = ""
		}
	}
}
