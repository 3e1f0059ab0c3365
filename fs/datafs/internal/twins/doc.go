// Package twins tells which bytes of a page were stored through a mapping.
//
// The kernel writes back whole pages, which could undo what another writer has changed in the same page. A twin is a
// copy of the page as the kernel got it, so only the bytes that differ from it are written. This is the multiple-writer
// protocol of TreadMarks (Keleher et al., USENIX 1994). Where there is no room for a twin, a checksum shows whether the
// page can be written back whole.
//
// Package pagecache decides which pages need twins. Lock order: a Set, then its Store.
package twins
