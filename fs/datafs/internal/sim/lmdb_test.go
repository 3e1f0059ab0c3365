package sim

import (
	"math"
	"slices"

	"golang.org/x/sys/unix"
)

// The layout of LMDB 0.9 on amd64 with glibc.
const (
	lmdbMagic, lmdbLockFormat, lmdbDataVersion = 0xBEEFC0DE, 0x10001, 1

	lockFileBytes                        = 8192
	readerMutexAt, writerMutexAt         = 8, 64
	mutexKindAt, robustAndShared         = 16, 0x90
	lastCommitAt, slotCountAt            = 48, 56
	slotsAt, slotBytes, slotPIDAt        = 128, 64, 8
	noSnapshot                    uint64 = math.MaxUint64

	metaFlagsAt, metaFlag                      = 10, 8
	metaMagicAt, metaMapSizeAt, metaPageSizeAt = 16, 32, 40
	metaFreeRootAt, metaRootAt                 = 80, 128
	metaLastPageAt, metaCommitAt, metaBytes    = 136, 144, 152
)

// The whole tree is one page. It has the list, and for each page of the file the commit that has written it.
const treeListAt, treeWritersAt = 256, 512

// lmdb makes the calls, loads and stores of LMDB.
type lmdb struct {
	*user
	data, meta *descriptor // the latter has O_DSYNC
	slot       int64       // its offset; 0 before the first read
}

func (l *lmdb) open() {
	l.index = l.user.open(l.db.index, unix.O_RDWR)
	first := l.lock(opSetLk, unix.F_WRLCK, 0)
	if !first {
		l.lock(opSetLkw, unix.F_RDLCK, 0)
	}
	if l.size(l.index) < lockFileBytes && first {
		l.truncate(l.index, lockFileBytes)
	}
	l.mmap(l.index, "rw-s")
	if first {
		l.initIndex()
	} else if magic := native.Uint32(l.load(l.index, 0, 4)); magic != lmdbMagic {
		l.die(wrongState, "the lock file begins with %#x", magic)
	}
	l.data = l.user.open(l.db.data, unix.O_RDWR)
	if len(l.read(l.data, pageBytes+metaBytes)) == 0 {
		l.write(l.data, 0, slices.Concat(newMeta(0), newMeta(1)))
	}
	l.mmap(l.data, "r--s")
	l.meta = l.user.open(l.db.data, unix.O_WRONLY|unix.O_DSYNC)
	if first {
		l.takeCommitFromData()
		l.lock(opSetLk, unix.F_RDLCK, 0)
	}
}

func (l *lmdb) initIndex() {
	mutex := make([]byte, 40)
	native.PutUint32(mutex[mutexKindAt:], robustAndShared)
	l.store(readerMutexAt, mutex)
	l.store(writerMutexAt, mutex)
	l.store(0, native.AppendUint32(native.AppendUint32(nil, lmdbMagic), lmdbLockFormat))
	l.store(lastCommitAt, make([]byte, 12)) // and the count of slots
}

func newMeta(number uint64) []byte {
	page := make([]byte, pageBytes)
	native.PutUint64(page, number)
	native.PutUint16(page[metaFlagsAt:], metaFlag)
	native.PutUint32(page[metaMagicAt:], lmdbMagic)
	native.PutUint32(page[metaMagicAt+4:], lmdbDataVersion)
	native.PutUint64(page[metaMapSizeAt:], 1<<20)
	native.PutUint32(page[metaPageSizeAt:], uint32(pageBytes))
	native.PutUint16(page[metaPageSizeAt+4:], 8) // MDB_INTEGERKEY
	native.PutUint64(page[metaFreeRootAt:], math.MaxUint64)
	native.PutUint64(page[metaRootAt:], math.MaxUint64)
	native.PutUint64(page[metaLastPageAt:], 1)
	return page
}

func (l *lmdb) loadWord(d *descriptor, off int64) uint64 { return native.Uint64(l.load(d, off, 8)) }

func (l *lmdb) loadHalf(off int64) uint32 { return native.Uint32(l.load(l.index, off, 4)) }

func (l *lmdb) storeWord(off int64, word uint64) { l.store(off, native.AppendUint64(nil, word)) }

func (l *lmdb) storeHalf(off int64, half uint32) { l.store(off, native.AppendUint32(nil, half)) }

func (l *lmdb) takeCommitFromData() {
	l.storeWord(lastCommitAt, max(l.loadWord(l.data, metaCommitAt), l.loadWord(l.data, pageBytes+metaCommitAt)))
}

func (l *lmdb) transact(see func([]byte), number byte) {
	if number != 0 {
		l.commit(see, number)
		return
	}
	if l.slot == 0 {
		l.takeSlot()
	}
	commit := noSnapshot
	for last := l.loadWord(l.index, lastCommitAt); commit != last; last = l.loadWord(l.index, lastCommitAt) {
		commit = last
		l.storeWord(l.slot, commit)
	}
	meta := l.loadMeta(commit)
	l.compute()
	list, _ := l.loadTree(meta)
	see(list)
	l.storeWord(l.slot, noSnapshot)
}

func (l *lmdb) loadMeta(commit uint64) []byte {
	return l.load(l.data, int64(commit%2)*pageBytes, metaBytes)
}

func (l *lmdb) loadTree(meta []byte) (list, writers []byte) {
	commit, root := native.Uint64(meta[metaCommitAt:]), native.Uint64(meta[metaRootAt:])
	if commit == 0 {
		return nil, make([]byte, 2)
	}
	page := l.load(l.data, int64(root)*pageBytes, 2*treeWritersAt)
	if found := native.Uint64(page); found != commit {
		l.die(wrongState, "page %d is from commit %d, and not from %d", root, found, commit)
	}
	return page[treeListAt:][:commit:commit], page[treeWritersAt:][:native.Uint64(meta[metaLastPageAt:])+1]
}

// takeSlot makes the process a reader. A lock on the byte of its id shows that it is alive.
func (l *lmdb) takeSlot() {
	if !l.lock(opSetLk, unix.F_WRLCK, uint64(l.id)) {
		l.die(wrongState, "another process has locked the byte of its id")
	}
	l.lockMutex(readerMutexAt)
	slots := l.slots()
	free := slices.IndexFunc(slots, func(slot int64) bool { return l.loadHalf(slot+slotPIDAt) == 0 })
	if free < 0 {
		free = len(slots)
	}
	slot := slotsAt + int64(free)*slotBytes
	l.storeHalf(slot+slotPIDAt, 0)
	l.storeWord(slot, noSnapshot)
	l.storeHalf(slotCountAt, uint32(max(len(slots), free+1)))
	l.compute()
	l.storeHalf(slot+slotPIDAt, l.id)
	l.slot = slot
	l.unlockMutex(readerMutexAt)
}

func (l *lmdb) slots() (offsets []int64) {
	for i := range int64(l.loadHalf(slotCountAt)) {
		offsets = append(offsets, slotsAt+i*slotBytes)
	}
	return offsets
}

// freeDeadSlots is mdb_reader_check.
func (l *lmdb) freeDeadSlots() {
	for _, slot := range l.slots() {
		id := l.loadHalf(slot + slotPIDAt)
		if id == 0 || id == l.id || l.testLock(uint64(id)) != unix.F_UNLCK {
			continue
		}
		l.lockMutex(readerMutexAt)
		if l.testLock(uint64(id)) == unix.F_UNLCK && l.loadHalf(slot+slotPIDAt) == id {
			l.storeHalf(slot+slotPIDAt, 0)
		}
		l.unlockMutex(readerMutexAt)
	}
}

func (l *lmdb) commit(see func([]byte), number byte) {
	ownerDied := l.lockMutex(writerMutexAt)
	if ownerDied {
		l.takeCommitFromData()
	}
	if ownerDied || l.dice.oneIn(4) {
		l.freeDeadSlots()
	}
	last := l.loadWord(l.index, lastCommitAt)
	meta := l.loadMeta(last)
	if found := native.Uint64(meta[metaCommitAt:]); found != last {
		l.die(wrongState, "the lock file names commit %d, and its meta page has %d", last, found)
	}
	list, writers := l.loadTree(meta)
	see(list)
	l.compute()

	root, page := l.allocate(writers, last), make([]byte, pageBytes)
	native.PutUint64(page, last+1)
	copy(page[treeListAt:], append(list, number))
	copy(page[treeWritersAt:], writers)
	page[treeWritersAt+root] = byte(last + 1)
	l.write(l.data, int64(root)*pageBytes, page)
	through := l.data
	if l.db.syncs {
		l.fsync(l.data)
		through = l.meta
	}
	l.compute()

	native.PutUint64(meta[metaRootAt:], uint64(root))
	native.PutUint64(meta[metaLastPageAt:], uint64(max(root, len(writers)-1)))
	native.PutUint64(meta[metaCommitAt:], last+1)
	l.write(through, int64((last+1)%2)*pageBytes+metaMapSizeAt, meta[metaMapSizeAt:])
	if l.db.syncs {
		l.fsync(through)
	}
	l.compute()
	l.storeWord(lastCommitAt, last+1)
	l.unlockMutex(writerMutexAt)
}

// allocate gives a page that no reader and neither meta page needs. It often lets the file grow instead.
func (l *lmdb) allocate(writers []byte, last uint64) (page int) {
	oldest := last
	for _, slot := range l.slots() {
		if l.loadHalf(slot+slotPIDAt) != 0 {
			oldest = min(oldest, l.loadWord(l.index, slot))
		}
	}
	free := slices.IndexFunc(writers[2:], func(commit byte) bool { return uint64(commit)+1 < oldest })
	if free < 0 || l.dice.oneIn(2) {
		return len(writers)
	}
	return 2 + free
}

func (l *lmdb) close() {
	l.user.close(l.meta)
	l.user.close(l.data)
	if l.slot != 0 {
		l.storeHalf(l.slot+slotPIDAt, 0)
	}
	l.user.close(l.index)
}
