// Package job is the leader-side logic of the jobs group: it takes specs, lets the scheduler plan, keeps the nodes' leases, and answers people and
// agents (docs/design/jobs.md#scheduling). [Attempts] is each node's service for what runs on it.
//
// A term is what a leader knows beside the replicated state: the cell, until when each node's lease is good, who waits for news. It begins anew when
// it cannot be sure of the cell. A lease is renewed only after a confirmed round of leadership; the node counts from before that, so its view ends first. A new
// term gives every node a full lease. A node whose heartbeats stop is called, in case the fault is the leader's
// (renew.go).
//
// Placement itself is package scheduler; what a command does is storage/machine/job; running tasks is scheduler/agent.
// Lock order: term.mu, then term.inbox.mu; neither is held across a proposal or a view.
package job
