package agent

import "time"

// withdrawn tells whether a task that is to stop may get its signal. The leader withdraws the endpoint when it orders
// the stop, and says how long clients need to notice that.
func (s *steering) withdrawn(delay time.Duration) bool {
	if s.signalAt.IsZero() {
		s.signalAt, s.noticed = time.Now().Add(delay), time.After(delay)
	}
	return !time.Now().Before(s.signalAt)
}
