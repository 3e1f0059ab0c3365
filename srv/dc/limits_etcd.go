package dc

import "time"

// Limits of the listener for etcd's protocol, on each node.
const (
	MaxEtcdConnections     = 4096
	MaxEtcdCalls           = 16_384 // requests and streams under way; half of that for one user
	MaxEtcdStreams         = 1024   // of one connection; further ones wait in the client
	MaxEtcdHeaderBytes     = 16 * KiB
	MaxEtcdRequestBytes    = 1536 * KiB // as etcd's default; twice that in JSON
	MaxEtcdRequestMessages = 32_768     // compares, operations and other messages within one request
	MaxEtcdRequestMemory   = 256 * MiB  // of all requests above 1 KiB together; half of that for one user
	MaxEtcdResponseMemory  = 512 * MiB  // likewise of the responses above 64 KiB that have not been read

	EtcdLoginTimeout    = 10 * time.Second
	EtcdTransferTimeout = 30 * time.Second // for a large request that has begun to arrive, and for a response in JSON
	EtcdIdleTimeout     = 10 * time.Minute // of a connection without calls
)
