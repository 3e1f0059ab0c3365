// Package work is the vocabulary of jobs: the records that log, scheduler, agents and tree share (work.proto), and what follows from a record alone.
//
// A job is one run of a name; a task is an index of a job; an attempt is one start of a task, with a fencing token of its own; an allocation is an attempt that
// is on a node. Records that have been handed on are never changed.
package work
