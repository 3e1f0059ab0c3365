// Package reexec replaces the running dcd with the binary that is installed now, for `dcctl node restart`. The process
// keeps its pid, arguments and environment, so this works the same with and without a service manager. It also does
// that when a full drive would end the daemon with SIGBUS.
package reexec
