package image

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/scheduler/jobspec"
)

// A config is that of an image, with what Docker adds to the OCI's.
type config struct {
	oci.Platform
	RootFS oci.RootFS `json:"rootfs"`
	Config struct {
		oci.ImageConfig
		Shell       []string
		Healthcheck struct {
			Test                           []string
			Interval, Timeout, StartPeriod time.Duration
			StartInterval                  time.Duration
			Retries                        int
		}
	} `json:"config"`
}

// Docker's defaults for a Healthcheck, and the least time that we accept.
const (
	defaultCheckTime = 30 * time.Second
	defaultRetries   = 3
	minCheckTime     = 100 * time.Millisecond
)

// HealthOf returns the Healthcheck in the text of an image's config, or nil.
func HealthOf(text []byte) *jobspec.Check {
	var c config
	if json.Unmarshal(text, &c) != nil {
		return nil
	}
	return c.health()
}

// health returns the image's Healthcheck, or nil if it has none, NONE, or a kind that Docker would ignore too.
func (c *config) health() *jobspec.Check {
	h := c.Config.Healthcheck
	if len(h.Test) < 2 {
		return nil
	}
	check := &jobspec.Check{
		Command: h.Test[1:], Grace: max(h.StartPeriod, 0), Failures: cmp.Or(max(h.Retries, 0), defaultRetries),
		Interval: max(cmp.Or(h.Interval, defaultCheckTime), minCheckTime),
		Timeout:  max(cmp.Or(h.Timeout, defaultCheckTime), minCheckTime),
	}
	if h.StartInterval > 0 {
		check.StartInterval = max(h.StartInterval, minCheckTime)
	}
	switch shell := c.Config.Shell; {
	case h.Test[0] == "CMD":
	case h.Test[0] != "CMD-SHELL":
		return nil
	case len(shell) > 0:
		check.Command = slices.Concat(shell, check.Command)
	default:
		check.Command = slices.Concat([]string{"/bin/sh", "-c"}, check.Command)
	}
	return check
}
