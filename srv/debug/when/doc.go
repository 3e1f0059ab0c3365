// Package when implements the breakpoints of /dc/debug/JOB/when. See docs/design/debug.md.
//
// Breakpoints are part of their job's replicated record, and reach the nodes with the orders for its tasks. The
// [Client] sets them through the [Leader]. Each [Node] matches them against its tasks, freezes a task that matches, and
// tells the Leader, which freezes the job. The Leader also polls the paths of `change` breakpoints ([Paths]).
//
// Lock order: Node.mu or point.reading, then task.mu, then the locks of the driver's freezer.
package when
