// Package fuseattr converts attributes between the cluster's form and the kernel's: times, sizes, extended attributes,
// and the owners of files in tasks that have a range of ids. It keeps no state.
package fuseattr
