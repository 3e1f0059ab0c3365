// Package survive runs Debian's PostgreSQL, SQLite (with a journal and with a WAL) and Redis as services with their
// data in /dc/data, while the daemons under them are killed, restarted, paused, cut off and left without disk space.
//
// Clients outside the cluster record every commit that a server has acknowledged. After each fault the service must
// come back by itself, with all of those commits, none twice, and none in part. At the end each program's own checker
// must be content. The test needs root, for network namespaces and a small disk for each node.
//
// SQLite with a WAL, and LMDB, also run with a process for each client, which share a mapped file: in one task, in two
// tasks of one node, and on the host (testdata/shared.py). The mapped pages are written back before each fault. A
// process may fail with an error, but the others or new ones must go on.
//
// PostgreSQL, Redis, and SQLite and LMDB in two jobs each, meet the same faults on disks, which e2fsck then checks.
//
// One disk is also stopped, crashed, grown, filled, renamed, copied and restored in a random order, and its files are
// compared with a model. DC_SURVIVE_SEEDS says for how many seeds: 3, or 30 with DC_LONG.
//
// Another test restarts all daemons ten times, under pgbench, a Go build, a queue's consumer and holders of locks
// (testdata/rolling.sh). None of them may see an error, and no task may start again.
//
// A last test kills two of seven daemons while a file gets an erasure code, and again when it has it. With DC_LONG it
// does so for each pair.
//
// By default each program meets every kind of fault once. These variables change that:
//
//	DC_SURVIVE_FAULTS    how many faults each program meets on its own node; 30 with DC_LONG
//	DC_SURVIVE_SEED      chooses the faults and the workloads; 1 by default, and a new one with DC_LONG
//	DC_SURVIVE_BIN       a directory with the binaries to test, instead of those of this tree
//	DC_SURVIVE_PROGRAMS  a regular expression for the names of the programs to run, such as lmdb-host
package survive
