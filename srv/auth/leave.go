package auth

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

// This file deals with the join tokens and the jobs of a user who leaves (docs/design/auth.md#users-who-leave).

// dependentsTimeout bounds the question to the leader of jobs. It must fit into one attempt of a request.
const dependentsTimeout = 2 * time.Second

// tokenMakers lists the uids that have a valid join token, and the users who may be making one now.
func (st *state) tokenMakers(r storage.Reader, now int64) (uids []uint32, _ error) {
	rules, err := rulesOf(r)
	if err != nil {
		return nil, err
	}
	for _, t := range meta.ValidTokens(r, now) {
		if t.Maker != nil {
			uids = append(uids, *t.Maker)
		}
	}
	for _, u := range st.users {
		if mayMakeTokens(rules, u.GetUid()) {
			uids = append(uids, u.GetUid())
		}
	}
	slices.Sort(uids)
	return slices.Compact(uids), nil
}

func mayMakeTokens(rules *policy.Rules, uid uint32) bool {
	return rules.DecideUser(uid, dc.VerbAdmin, "").Allow
}

// revokeTokens has the compiled change end the tokens of those makers who lose their right by it.
func (st *state) revokeTokens(makers []uint32) error {
	next, err := compiled(st.auth)
	if err != nil {
		return err
	}
	rules, left := cache.Compile(next), map[uint32]bool{}
	for name, was := range st.before.users { // a rule may still name the uid by its number
		left[was.GetUid()] = st.users[name] == nil || st.users[name].GetUid() != was.GetUid()
	}
	for _, uid := range makers {
		if left[uid] || !mayMakeTokens(rules, uid) {
			st.change.RevokeTokensOf = append(st.change.RevokeTokensOf, uid)
		}
	}
	return nil
}

// checkDependents refuses a change that removes a user with whose rights jobs run.
func (s *Service) checkDependents(ctx context.Context, st *state) error {
	ctx, cancel := context.WithTimeout(ctx, dependentsTimeout)
	defer cancel()
	for _, name := range st.change.DeleteUsers {
		force := fmt.Sprintf("write `remove %s force` to /dc/auth/ctl", name)
		jobs, more, err := s.cfg.Dependents(ctx, st.before.users[name].GetUid())
		if err != nil {
			return dc.Errorf(dc.Busy, "", "", "cannot find out which jobs would stop: %v; try again, or %s", err, force)
		}
		if more > 0 {
			jobs = append(jobs, fmt.Sprintf("and %d more", more))
		}
		if len(jobs) > 0 {
			return dc.Errorf(dc.Busy, "", "", "these jobs have the rights of %s and would stop: %s; give each away "+
				"with `dcctl job chown JOB USER` and wait until its old tasks have ended, or stop it, or %s",
				name, strings.Join(jobs, ", "), force)
		}
	}
	return nil
}

// markJobOwner records that a job may have a user's rights although nobody could log in as that user. From then on,
// what the user loses is withdrawn from jobs.
func (st *state) markJobOwner(name string) error {
	u, err := st.edit(name)
	if err == nil {
		u.NeverHadKeys = false
	}
	return err
}
