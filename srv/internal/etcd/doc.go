// Package etcd serves etcd's v3 protocol, as gRPC and as JSON over HTTP/1.1, on one port. It stores nothing: each call
// goes to a key space of /dc/lock with the caller's principal, and the lock service judges it.
//
// A connection is authenticated once (conn.go), and its first bytes decide between grpc.go and gateway.go. Both read
// requests in bounded memory and pass them to one table of methods (call.go).
package etcd
