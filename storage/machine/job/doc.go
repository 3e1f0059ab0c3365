// Package job is the state machine of the jobs group: jobs, their versions, tasks and events, and the nodes that run them (docs/design/jobs.md#scheduling).
//
// It checks and records; it does not search. Where a task goes and when an update goes on is the scheduler's to propose, and each step of a plan is checked
// here again. Deadlines of leases are the leader's. Specs are text to it: it sees their shapes. Every command that is not refused emits one *work.Change.
package job
