// Package svc tells every node where services are, and answers DNS from that.
//
// A service is a live job of the kind service or system, or a name that programs have registered. [Service] runs on the
// leader of the jobs group. It keeps the registrations in memory and streams changes of all services. On each node, a
// [Registrar] repeats the node's registrations, a [Cache] keeps the last state of the services that the node needs, and
// [DNS] answers from the cache, also without a quorum. See docs/design/services.md.
//
// Lock order: leader.refreshing, then the job service's lock; leader.mu is taken last.
package svc

import "time"

const (
	// announceEvery is how often a node repeats its registrations, and registrationTTL how long the leader keeps them.
	announceEvery   = 2 * time.Second
	registrationTTL = 10 * time.Second
	// settleTime is how long a new leader waits before it answers, so that it has heard from the nodes that have tasks
	// or registrations.
	settleTime = 3 * time.Second
	// checkEvery is how often the leader looks for silent nodes while somebody watches.
	checkEvery = 250 * time.Millisecond
	// retryPause is the pause before a stream is opened again.
	retryPause = 250 * time.Millisecond

	// MaxEndpoints is how many endpoints of one service a node is told.
	MaxEndpoints = 20_000
	// MaxLookedUp is how many names a node without --dns follows for its sandboxes. The least recently used is
	// dropped.
	MaxLookedUp = 4096
)
