// Package mapreduce is the program that every task of a map/reduce job runs, as the job's owner and in its sandbox. It
// uses only files. The task's index says what it does: plan the splits, map one, reduce, or publish the output. Any of
// that may be killed at any point and run again, and a mapper or a reducer may run twice at once.
//
// The scheduler decides when tasks run, and its leader removes the scratch directory (docs/design/mapreduce.md). The
// package is part of dc-shim, so it must import nothing that is slow to initialise.
package mapreduce
