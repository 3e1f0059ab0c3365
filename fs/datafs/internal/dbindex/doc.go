// Package dbindex knows the files through which the processes of a database share memory: NAME-shm of SQLite in WAL
// mode, and the lock file of LMDB. Both are called the index here.
//
// One FUSE connection at a time has an index's pages (docs/design/mount.md#databases). This package prepares them for
// another, and repairs an index whose last holder did not hand it over. It does no I/O and has no locks.
//
// The layouts are those of SQLite's wal.c (WalIndexHdr, WalCkptInfo), and of LMDB's mdb.c (MDB_txninfo, MDB_meta) in
// a 64-bit program with glibc's mutexes. The package also recognizes files that hold mutexes and cannot be shared.
package dbindex
