// Package network gives tasks with `network: private` their network (docs/design/networks.md).
//
// It is an extension of the driver. Before a task begins, it sets up the task's network namespace and starts its proxy
// (package proxy). While the task runs, also one that an earlier daemon has started, it sends the proxy the job's
// certificate and the addresses of the services in `connect`. No byte of a connection passes through the daemon, and
// nothing in the host's network namespace is changed.
package network
