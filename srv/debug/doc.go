// Package debug is the debugger of whole jobs, which /dc/debug shows. See docs/design/debug.md.
//
// A [Client] runs on the caller's node. It learns from the leader of jobs where a job's tasks are, and asks only those
// nodes ([Ask]). There a handler gets the job's processes from [Node], which checks the caller's permission for each.
package debug
