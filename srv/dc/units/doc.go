// Package units reads and writes sizes and durations, so that one spelling means the same in control files, queries,
// job specs and flags. "Units" in docs/man/dc.md lists the spellings.
//
// Bounds, words such as "unlimited", and spellings that only one place can interpret (Slurm's bare minutes, Prometheus'
// years) are the caller's.
//
// Job specs and breakpoints are stored as text and parsed again by every node. So the value of a spelling must never
// change, and a new spelling needs the release's format gate in those two places.
package units
