package dbindex

import "bytes"

// BerkeleyRegion is the name of the file that each process of a Berkeley DB environment maps first.
const BerkeleyRegion = "__db.001"

// A Keeper is a kind of file in which programs keep mutexes at places that this package does not know. Its text
// completes "the file is". The empty one is any other file.
type Keeper string

// The keepers.
const (
	BerkeleyDB Keeper = "a region of a Berkeley DB environment"
	MutexTDB   Keeper = "a tdb database with mutexes"
)

// The layouts are REGENV of Berkeley DB's region.h, and tdb_header of tdb_private.h.
const (
	// KeeperBytes is how much of a file KeeperOf needs.
	KeeperBytes = 64

	berkeleyMagic = 0x120897

	tdbMagic                 = "TDB file\n"
	tdbLocksAt, tdbFeatureAt = 40, 60
	tdbHasFeatures, tdbMutex = 0xbad1a52, 1
)

// KeeperOf recognizes a file by its first bytes.
func KeeperOf(start []byte) Keeper {
	switch {
	case len(start) < KeeperBytes:
	case native.Uint32(start) == berkeleyMagic && native.Uint32(start[4:]) <= 1 && isBerkeleyVersion(start[8:]):
		return BerkeleyDB
	case bytes.HasPrefix(start, []byte(tdbMagic)) && native.Uint32(start[tdbLocksAt:]) == tdbHasFeatures &&
		native.Uint32(start[tdbFeatureAt:])&tdbMutex != 0:
		return MutexTDB
	}
	return ""
}

// isBerkeleyVersion keeps an array of numbers that happens to begin with the magic one from being taken for a region.
func isBerkeleyVersion(b []byte) bool {
	major, minor := native.Uint32(b), native.Uint32(b[4:])
	return 4 <= major && major < 100 && minor < 100
}
