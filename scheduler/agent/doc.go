// Package agent makes what runs on this node match the jobs leader's orders, and tells what came of it.
//
// The lease. Every heartbeat that is answered renews it. The agent counts from the moment it sent that heartbeat, on a clock that counts suspended time, and
// takes dc.JobLeaseMargin off. Each task that the answer names gets the new deadline, and its shim kills it there, also when this process is stopped or dead.
// A leader that heartbeats do not reach can renew the lease by calling the node (renewal.go).
//
// An attempt is started at most once: its directory stays while the orders name it. Beside that the agent checks health (health.go), measures what services
// leave idle (slack.go), chooses ports (surround.go), and copies output to the job's log and archive (output.go).
//
// It decides nothing about placement, retries or restarts. Agent.mu and task.mu are never held together, nor across I/O.
package agent
