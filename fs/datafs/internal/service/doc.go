// Package service has the interfaces through which datafs and its parts reach the cluster, and a [Node], which adds who
// is asking. It keeps no state, and knows nothing of open files or of the kernel.
package service
