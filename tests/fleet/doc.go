// Package fleet holds the test of `make soak-fleet`: five full members and many workers, all real daemons on loopback,
// go through joins, work on every node, `dcctl doctor`, a rolling restart, and two outages of all members. It prints
// what each step has cost, and asserts no speed. It needs root.
package fleet
