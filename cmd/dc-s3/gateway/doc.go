// Package gateway serves S3 from a mount of /dc (docs/design/s3.md).
//
// versitygw parses requests and checks their signatures. This package is its back end, the type store. Each call of the
// store becomes a request, which runs on a thread that has the ids of the key's user, so the kernel and the cluster
// decide what is allowed. A request opens all files below its bucket's descriptor, and follows no symbolic link.
//
// A request holds at most one lock: that of the name which it replaces or removes.
package gateway
