// Package reserve divides the last free space of a node's filesystem among those who need it when that is full
// (docs/design/space.md). It only computes: srv/node and storage/block measure and refuse.
//
// As the free space falls, these end in turn:
//
//	new blocks             at the node's reserve and the headroom
//	urgent repair          1/8 into the headroom
//	coding and compaction  3/8 into it
//	deleting in disks      7/8 into it
//	new rows and tasks     at the node's reserve, the rest of which is for Badger, deletions and elections
//	log entries            at FloorBytes
//	applying them          at LeastBytes
package reserve
