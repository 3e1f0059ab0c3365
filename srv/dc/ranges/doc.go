// Package ranges reads and writes sets of names and numbers in the notation of Slurm and pdsh: n[1-200],db for nodes,
// and 0-3,7 for tasks. It imports only the standard library.
package ranges
