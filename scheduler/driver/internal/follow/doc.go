// Package follow shows a sandbox what its host mounts later (docs/design/containment.md#later-mounts-of-the-host). It
// runs in the task's shim, so it needs no daemon.
//
// The kernel's propagation is not used, since it keeps a mount's flags and cannot leave one out. A [Follower] copies
// each mount while that is attached nowhere, and restricts it before the task can see it. In the place of each of the
// host's automount points the sandbox has one that the follower serves, so that a lookup waits for that copy.
package follow
