package proxy

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/pki"
)

// OneOffPrefix begins the names of the jobs that run one command in the place of a service, as `dcctl compose run`
// does. It leaves room for eight more characters.
func OneOffPrefix(job string) string {
	const most = 50
	if len(job) > most {
		job = fmt.Sprintf("%s-%.6x", job[:most-13], sha256.Sum256([]byte(job)))
	}
	return job + ".run-"
}

// acceptsOneOff tells whether a peer is the owner's one-off job for this service, or for one that it accepts. Adding
// each to accept would make a new version of every service for every command.
func (p *proxy) acceptsOneOff(own, peer pki.Job) bool {
	isFor := func(job string) bool { return strings.HasPrefix(peer.Name, OneOffPrefix(job)) }
	return p.OneOffs && peer.UID == own.UID && (isFor(p.Job) || slices.ContainsFunc(p.accepted(), isFor))
}
