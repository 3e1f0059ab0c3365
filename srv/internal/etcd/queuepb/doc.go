// Package queuepb has the messages of etcd's services Lock and Election. etcd declares them in the module of its
// server, and not in that of its API.
package queuepb
