package consensus

import "time"

const (
	// maxDoublings limits the back-off to eight times the usual timeouts.
	maxDoublings = 3
	// calmTimeouts is for how many election timeouts a leader must last before the back-off takes a step back.
	calmTimeouts = 10
)

// A backoff decides how often a replica doubles its timeouts (docs/design/consensus.md#back-off). Only the host's watch
// uses it.
type backoff struct {
	doublings int

	round    time.Time // when the present round without a leader began; zero while there is a leader
	calm     time.Time // when a leader was last found, or the last step back was taken; zero before the first leader
	replaced time.Time // when a leader was last found after one had been suspected
	// suspected is set while the present election is for a leader that may only be slow, and again if the one before
	// was too, and ended a short time ago.
	suspected, again bool
}

func (b *backoff) scale(d time.Duration) time.Duration { return d << b.doublings }

func (b *backoff) double() { b.doublings = min(b.doublings+1, maxDoublings) }

// leaderless notes that the replica has no leader that it trusts. crashed means that the last one is known to be gone.
// electing tells whether a majority of the voters have taken part in an election since a time: without them, longer
// timeouts would not help, and only delay the election when they are back.
func (b *backoff) leaderless(now time.Time, election time.Duration, crashed bool, electing func(time.Time) bool) {
	timeout := b.scale(election)
	switch {
	case b.round.IsZero():
		b.round, b.suspected = now, !b.calm.IsZero()
		b.again = !b.replaced.IsZero() && now.Sub(b.replaced) < calmTimeouts*timeout
	case now.Sub(b.round) > 2*timeout: // Raft's rounds take one to two timeouts
		if electing(b.round) {
			b.double()
		}
		b.round = now
	}
	b.suspected = b.suspected && !crashed
}

// led notes that the replica has a leader, or is one.
func (b *backoff) led(now time.Time, election time.Duration) {
	switch {
	case !b.round.IsZero() || b.calm.IsZero():
		if b.suspected {
			if b.replaced = now; b.again {
				b.double()
			}
		}
		b.round, b.calm = time.Time{}, now
	case b.doublings > 0 && now.Sub(b.calm) > calmTimeouts*b.scale(election):
		b.doublings--
		b.calm = now
	}
}
