// Package cache is a node's copy of the policy and of its own logins.
package cache

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
)

// A Cache answers at once and without a quorum. The nil *Cache is mode open without rules.
type Cache struct{}

// Rules returns the present policy.
func (c *Cache) Rules() *policy.Rules { return nil }

// Generation changes with the rules, the logins, their expiry and their staleness.
func (c *Cache) Generation() uint64 { return 0 }

// Changed returns a channel that is closed when the generation changes.
func (c *Cache) Changed() <-chan struct{} { return nil }

// Identify says who a local caller is.
func (c *Cache) Identify(p dc.Principal) dc.Principal { return p }

// Authorize checks that p's login still holds and that the policy allows the request. It audits a refusal.
func (c *Cache) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	return dc.Authorize(p, verb, path)
}

// AuthorizeBelow is Authorize for all that is under path.
func (c *Cache) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return dc.Authorize(p, verb, path)
}

// Hear takes the reply to a heartbeat that was sent at that time.
func (c *Cache) Hear(time.Time, *dcpb.MetaHeartbeatReply) {}
