// Package size holds the test of `make soak-size`: real daemons with millions of files lose a disk, replace a node and
// gain one, under writes. It needs root, and is not part of CI.
package size
