// Package trips counts what operations on a real mount cost: FUSE requests, and calls to the leaders of groups. It also
// checks that the caches which save them hide no change.
package trips
