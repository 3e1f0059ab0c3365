// Package listing answers READDIR from pages of entries, for live directories and those of snapshots. An offset stands
// for a name, so it keeps its meaning while the directory changes. [Missed] lists pages ahead of lookups.
//
// A [Dir] has no lock. Its user holds one while it reads, also while pages are fetched: one listing has one reader.
package listing
