// Package suspend connects the driver, which freezes a task, with the parts of its node that keep timers for the task:
// health checks, and the leases of the messages that it has taken. See docs/design/debug.md.
package suspend
