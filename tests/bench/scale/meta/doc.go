// Command meta measures the processor time of the meta group's leader in clusters of hollow nodes. It is part of
// `make bench-scale`; docs/performance.md describes the method.
//
// The leader is a process of its own, with the real service, state machine, TLS, gRPC and multiplexer. Its replica is
// in memory, so Raft and the disk are not measured. This process plays all nodes over loopback.
package main
