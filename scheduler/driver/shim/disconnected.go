package shim

import "time"

// countDaemon follows the connections of daemons. Nothing could stop a task that outlives its lease while there is
// none, so the shim does that after KeepFor.
func (s *shim) countDaemon(connected bool) {
	if connected {
		s.connections++
		s.abandoned, s.keepFor = nil, s.KeepFor
	} else if s.connections--; s.connections <= 0 && s.keepFor != 0 {
		s.connections, s.abandoned = 0, time.After(s.keepFor)
	}
}
