// Package driver runs tasks on this machine, each under a shim, and takes them over from an earlier daemon (docs/design/jobs.md#shims).
//
// There are three ways to run: in the built-in sandbox (a daemon that is root, Linux 5.14); in an image, by an OCI runtime inside that sandbox; as a plain process
// (an ordinary user's daemon, or `host: true`).
//
// A task's processes are those of its cgroup in the v2 hierarchy, which needs no controllers and works beside v1: it is frozen and killed as a whole. Limits
// come from v2 controllers, or from v1 ones where those are mounted. Without cgroups a task is the shim's descendants, and its Note says what is not enforced.
//
// The daemon never opens a mount of /dc, or it would wait for itself: images come through the data service.
package driver
