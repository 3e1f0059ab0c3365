// Package floating tests floating addresses with real daemons, on machines that are network namespaces of one bridge.
package floating
