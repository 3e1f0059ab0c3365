// Package unattended records which background work of a node keeps failing, so that srv/metrics can raise an alert.
// A loop reports the outcome of each attempt, and needs no state of its own:
//
//	err := s.collect(ctx)
//	unattended.Blocks.Report(ctx, s.log, "collect unreferenced blocks", err)
//
// The node's logger carries its [Tracker], because every layer has that logger already. With any other logger a report
// does nothing. See docs/design/alerts.md#background-work.
package unattended
