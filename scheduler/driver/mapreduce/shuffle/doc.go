// Package shuffle sorts lines in bounded memory, and moves them from mappers to reducers.
//
// A line's key ends at its first tab. Lines are ordered by the bytes of their keys, and then by the rest. A record is a
// line and the number of times that it occurs. A run is a sorted sequence of records. A shuffle file is one run and a
// sparse index of its keys. Only the beginning of a line is ever held in memory, so lines may be of any length.
//
// Nothing here is safe for concurrent use.
package shuffle
