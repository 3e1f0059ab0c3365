// Package edits records where a row or lock file has been appended to or written in place since it was last replaced.
//
// An open with O_TRUNC is committed only at its close (fs/valuefile). The record then tells the bytes that others have
// written meanwhile, which stay, from the older ones, which go.
//
// State machines store it, so the results of [Log.Append] and [Log.Patch] must never change.
package edits
