// Command meta measures the processor time of the meta group's leader in clusters of hollow nodes. It is part of
// `make bench-scale`; docs/performance.md describes the method.
//
// The command runs the leader as a process of its own, with TLS, gRPC and the multiplexer, and plays all nodes over
// loopback in real time. TestInVirtualTime runs the same leader and nodes in one process without sockets, which a small
// machine can do at any size. Both use the real service and state machine on a replica in memory, without Raft or disk.
package main
