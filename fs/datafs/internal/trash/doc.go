// Package trash decides where removed names go, and removes them (docs/design/trash.md). A node that has never seen a
// trash waits for no other group before a removal.
//
// Its lock is taken last.
package trash
