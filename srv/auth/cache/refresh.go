package cache

import (
	"context"
	"maps"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// A Leader answers for the leader of the meta group, with linearizable reads.
type Leader interface {
	Rules(context.Context) (*dcpb.AuthRules, error)
	Standing(context.Context, dc.NodeID) (*dcpb.AuthStandingReply, error)
}

// Hear takes the reply to a heartbeat that was sent at that time. It does not block.
func (c *Cache) Hear(sent time.Time, r *dcpb.MetaHeartbeatReply) {
	if c == nil {
		return
	}
	c.hearOfNames(r.AccountsVersion)
	c.mu.Lock()
	defer c.mu.Unlock()
	s := *c.load()
	sameLogins := s.logins != nil && r.LoginsVersion == s.loginsVersion
	switch {
	case r.AuthVersion == 0 && s.rulesVersion == 0 && !s.hasLogins(): // the cluster has never had a user
		if s.logins == nil {
			s.logins = map[uint32]login{}
			c.publishLocked(&s, c.cfg.Worker)
		}
	case c.behind || c.unsaved || r.AuthVersion != s.rulesVersion || s.logins == nil,
		!sameLogins && (r.LoginsVersion != 0 || s.hasLogins()):
		chans.Wake(c.wake)
	case r.AuthConfirmed && sameLogins && sent.After(s.confirmed):
		s.confirmed = sent
		c.publishLocked(&s, false)
	}
}

// The work of the cache, as alerts name it.
const (
	fetchPolicy = "fetch the policy and the logins"
	fetchNames  = "fetch the names of users"
)

// Run fetches what heartbeats have announced, until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { c.followNames(ctx) })
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.timer != nil {
			c.timer.Stop()
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		}
		err := c.Refresh(ctx)
		unattended.Cluster.Report(ctx, c.cfg.Log, fetchPolicy, err)
		if err != nil && ctx.Err() == nil {
			c.cfg.Log.Debug("fetch rules and logins", "err", err)
		}
	}
}

// Refresh fetches the rules and this node's logins. When it returns nil, the cache has every change that was
// acknowledged before the call. After an error, the next heartbeat has it tried again.
func (c *Cache) Refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	select {
	case c.fetching <- struct{}{}:
		defer func() { <-c.fetching }()
	case <-ctx.Done():
		return ctx.Err()
	}
	asked := time.Now()
	var standing *dcpb.AuthStandingReply
	rules, err := c.cfg.Leader.Rules(ctx)
	if err == nil {
		standing, err = c.cfg.Leader.Standing(ctx, c.cfg.Node)
	}
	if err == nil { // Run is not woken again after another caller has succeeded
		unattended.Cluster.Report(ctx, c.cfg.Log, fetchPolicy, nil)
	}
	if !c.install(asked, rules, standing) {
		return err
	}
	unsaved := WriteFile(c.cfg.Dir, rules)
	unattended.LocalState.Report(context.WithoutCancel(ctx), c.cfg.Log, "save its copy of the policy", unsaved)
	c.mu.Lock()
	defer c.mu.Unlock()
	if unsaved != nil && !c.unsaved {
		c.cfg.Log.Warn("cannot save the policy; after a restart the previous one holds until it is fetched",
			"err", unsaved)
	}
	c.unsaved = unsaved != nil
	return err
}

// install takes the answers to requests that were sent after asked; nil is none. It tells whether to save the rules.
func (c *Cache) install(asked time.Time, rules *dcpb.AuthRules, standing *dcpb.AuthStandingReply) (save bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.behind = standing == nil; rules == nil {
		return false
	}
	s := *c.load()
	newRules, newLogins := rules.Version != s.rulesVersion, false
	if newRules {
		s.rules, s.rulesVersion, s.protocols = Compile(rules), rules.Version, rules.Protocols
		s.provider = providerOf(rules)
	}
	if standing != nil {
		logins := map[uint32]login{}
		s.sessions, s.sessionHashes = map[string]login{}, map[uint64]string{}
		for _, l := range standing.Logins {
			p := rpc.PrincipalFrom(l.Principal)
			p.Groups = append([]uint32{}, p.Groups...) // nil would mean those of the process
			if hash := string(l.WebHash); hash != "" {
				s.sessions[hash], s.sessionHashes[p.Via.Login] = login{p, time.UnixMilli(l.ExpiresMs)}, hash
			} else {
				logins[l.LocalUid] = login{p, time.UnixMilli(l.ExpiresMs)}
			}
		}
		newLogins = s.logins == nil || !maps.EqualFunc(logins, s.logins, func(a, b login) bool {
			return a.principal.Identity() == b.principal.Identity()
		})
		s.logins, s.loginsVersion, s.confirmed = logins, standing.Versions[uint64(c.cfg.Node)], asked
	}
	c.publishLocked(&s, newRules || newLogins)
	return newRules || c.unsaved
}

// publishLocked makes s current, without the logins that have expired. It begins a generation if a decision may have
// changed, and sets the timer for the next time at which one may.
func (c *Cache) publishLocked(s *snapshot, changed bool) {
	now, next := c.cfg.Now(), dc.MaxLogin
	for uid, l := range s.logins {
		if left := l.expires.Sub(now); left > 0 {
			next = min(next, left)
			continue
		}
		s.logins, changed = maps.Clone(s.logins), true
		delete(s.logins, uid)
	}
	for hash, l := range s.sessions { // each request looks up its session, so no generation depends on them
		if left := l.expires.Sub(now); left > 0 {
			next = min(next, left)
			continue
		}
		s.sessions = maps.Clone(s.sessions)
		delete(s.sessions, hash)
	}
	lease := dc.LoginLease - time.Since(s.confirmed)
	if stale := s.hasLogins() && lease <= 0; stale != s.stale {
		s.stale, changed = stale, true
	}
	previous := s.changed
	if changed {
		s.generation, s.changed = s.generation+1, make(chan struct{})
	}
	c.current.Store(s)
	if changed {
		close(previous)
	}
	if c.timer != nil {
		c.timer.Stop()
	}
	if !s.stale {
		next = min(next, lease)
	}
	if s.hasLogins() {
		c.timer = time.AfterFunc(next, c.timePassed)
	}
}

func (c *Cache) timePassed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(new(*c.load()), false)
}
