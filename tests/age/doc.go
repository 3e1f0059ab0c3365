// Package age shows that a cluster does not grow with its history.
//
// Three real daemons run rounds of equal work. A round creates, uses and removes every kind of thing under new names
// (testdata/lives.sh), so the live data stays the same. After each round the test reads a few hundred gauges: of the
// daemons' memory, of the kernel's objects, of each kind of replicated row, and of each part of a node's directory.
// The table "What a node keeps" in docs/limits.md has the bound of every gauge.
//
// `make soak-age` runs rounds for as long as FOR says. Without it, a few rounds check the gauges that need no warm-up.
package age
