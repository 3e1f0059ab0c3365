// Package usage counts who uses the cluster's disks and processors, for `dcctl usage` (docs/design/usage.md).
//
// The daemon that dcctl calls makes a report. It asks the leaders of the groups and all nodes for entries, adds their
// owners, and passes them on; dcctl sums them up. A part that cannot be counted is named, and the rest goes on.
// The package stores nothing and runs nothing in the background.
package usage
