// Package cache is a node's copy of the policy and of its own logins. It says who a local caller is, and whether a
// request is allowed, from memory.
//
// The rules are kept in a file and hold until newer ones arrive, so mode open never depends on the meta group. Logins
// are kept in memory and hold for dc.LoginLease after a heartbeat has confirmed them. The reply to each heartbeat
// carries the versions of both, and the cache fetches only when one differs.
//
// Lock order: Cache.fetching, then Cache.mu. Decisions take no lock.
package cache
