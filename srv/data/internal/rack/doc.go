// Package rack has only tests. They run the real replication manager, state machine and pacing of one data group in
// virtual time, on nodes that store nothing but whose disks and links take time. `make bench-size` runs them with more
// blocks, and prints what the measured rates mean for full disks.
package rack
