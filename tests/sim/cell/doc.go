// Package cell simulates a cluster for the scheduler: the real broker, scheduler and state machine in one goroutine, with nodes that do as the caller says
// and a clock that it sets ([World]). The scheduler's scenarios and properties run on it, and so does a cell of any size with a realistic [Workload]
// ([Simulate]; `make bench`).
package cell
