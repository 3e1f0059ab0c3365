// Package auth is the service behind /dc/auth, which the leader of the meta group runs: users, groups, the policy, the
// mode, and logins. The leader parses and validates each change and compiles the rules that nodes keep; the state
// machine only stores the result. Replies to heartbeats tell nodes when to fetch. See docs/design/auth.md.
//
// Lock order: leader.changing, then Service.mu. Service.mu is taken on the apply path and is never held for long.
//
// It does not decide about requests to other trees: package policy does, with the copy in package cache.
package auth
