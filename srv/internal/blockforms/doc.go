// Package blockforms lists the records that a store may have of a block. A backup and a recovery search for them when a
// block's row is out of date, and thus does not tell whether the block has copies or pieces, or of which code.
package blockforms
