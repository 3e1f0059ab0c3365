// Package proxy is the process that connects one task with `network: private` to other jobs (docs/design/networks.md).
//
// It works in three network namespaces. In the task's it dials the task's ports. In the gateway's, which is all that
// the task can reach, it answers DNS and listens on one address for each service in the spec's `connect`. In the host's
// it dials other tasks' proxies and listens for them, with mutual TLS.
//
// The daemon (package network) starts it, and sends it the job's certificate and the addresses of services. The proxy
// keeps the last of each, so connections do not depend on the daemon. It ends after the task's shim, once it has passed
// on what the task sent.
//
// There is one lock, proxy.mu. It is not held across a read or write of a connection.
package proxy
