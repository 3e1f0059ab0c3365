// Package kv is the state machine of the kv groups: tables of rows ordered by path.
//
// Concepts defined here: a key is a path of segments; a row is a value at a key; a directory is a key that was made one, or that has rows
// below it. Every change takes the next revision of the group, which is the version of the rows it touches.
//
// A range is a part of a table between two rows; a row and its columns are in one. A table is one range until it is split (ranges.go; docs/design/tables.md#ranges).
// A group stores the ranges that it serves and the gaps between them (table.go), and refuses with dc.WrongEpoch what is not its own. Ranges move by the steps in
// leave.go and arrive.go, settings go from a table's home to its members (settings.go), and a rename between groups is in lend.go (docs/design/tables.md).
//
// A table may keep its history: what each change replaced (history.go), through which it is read as it was (past.go; docs/design/tables.md#history). It may keep
// the last values of each row (versions.go). Small rows that were loaded in order lie in packs (pack.go), which nothing above unpack.go sees (docs/design/tables.md#packed-rows).
//
// A table needs no creation here: any id is a table until it carries a tombstone (KVDrop), after which every command and read of
// it answers not found and its rows are removed by KVSweep in bounded steps. access.go and visible.go decide who may do what.
package kv
