// Package crashtest checks that a directory tree is the result of a prefix of the changes that were made to it.
//
// A [Workload] is a random sequence of system calls, with a model of the tree after each. A test runs it on one mount,
// causes a fault, and has [Workload.Check] read the tree through another mount. The package causes no faults itself.
package crashtest
