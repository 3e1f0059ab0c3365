// Package blockcache keeps parts of other nodes' blocks on this node's disk. See docs/design/datasets.md.
//
// Each block is one sparse file (file.go) in one of 256 directories, the buckets (bucket.go). The filesystem is the
// only index, and nothing is synced: whatever fails its checksum is a miss. One goroutine counts the files, writes and
// evicts (writer.go). Reads take no lock, and only one bucket is locked at a time.
//
// The package knows no users. Its callers check permissions.
package blockcache
