// Package scheduler decides what runs where (docs/design/jobs.md#scheduling). [Process] is a pure function of an [Evaluation] and a [Cell], the snapshot: the same input gives the
// same plan. The plan is optimistic: whoever commits it checks it again.
//
// A round of Process takes lost tasks off their nodes, then serves jobs by priority, users by dominant share (process.go). For each job it finds out what is to
// start and to end (reconcile.go, rollout.go, drain.go), chooses nodes (place.go, pack.go), and failing that victims (preempt.go). What it could not do it returns as a
// [Wait], and why.go puts that in words. Which nodes satisfy a constraint is cached (labels.go).
//
// Between rounds, [Cell.Review] reserves capacity for jobs that have waited (review.go), which rounds then keep from
// other batch tasks (reservation.go).
//
// The package does no I/O and knows no clock, and a Cell is for one goroutine at a time. scheduler/broker says when to evaluate what, scheduler/jobspec reads
// specs, scheduler/agent makes tasks run, scheduler/driver runs processes.
package scheduler
