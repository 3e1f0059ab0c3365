// Package daemonfs is the cluster filesystem by path, for the daemon itself: the output of jobs, home directories, and
// the sources of volumes and disks. The daemon must not use its own mount, so no kernel resolves these paths or checks
// their modes, and this package does both (resolve.go). It keeps no state.
package daemonfs
