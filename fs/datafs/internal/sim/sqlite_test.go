package sim

import (
	"bytes"
	"hash/crc64"
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// The layout of SQLite's index (https://sqlite.org/walformat.html).
const (
	walIndexVersion, walIndexBytes             = 3007000, 32768
	walHeaderBytes, walFramesAt, walChecksumAt = 48, 16, 40
	walWriteLock, walReadLock, walPresenceLock = 120, 124, 128
	walEntriesAt                               = walIndexBytes / 2 // in another page than the header
	frameBytes                                 = 100
)

// sqlite makes the calls, loads and stores of SQLite in WAL mode, without checkpoints. Each commit is one frame of the
// log, which is filled with its number. The index has the count of frames, and each frame's number again.
type sqlite struct {
	*user
	log *descriptor
}

func (s *sqlite) open() {
	s.log = s.user.open(s.db.data, unix.O_RDWR)
	s.index = s.user.open(s.db.index, unix.O_RDWR)
	s.persist("the presence lock", func() bool {
		kind := s.testLock(walPresenceLock)
		if kind == unix.F_WRLCK || kind == unix.F_UNLCK && !s.lock(opSetLk, unix.F_WRLCK, walPresenceLock) {
			return false
		}
		if kind == unix.F_UNLCK {
			s.truncate(s.index, 3)
		}
		return s.lock(opSetLk, unix.F_RDLCK, walPresenceLock)
	})
	if s.size(s.index) < walIndexBytes {
		s.lockToWrite()
		for end := s.size(s.index)/pageBytes*pageBytes + pageBytes; end <= walIndexBytes; end += pageBytes {
			s.write(s.index, end-1, []byte{0})
		}
		s.lock(opSetLk, unix.F_UNLCK, walWriteLock)
	}
	s.mmap(s.index, "rw-s")
}

// persist is the busy handler.
func (s *sqlite) persist(what string, try func() bool) {
	for began := time.Now(); !try(); s.dice.sleep(100 * time.Millisecond) {
		if time.Since(began) > hangsAfter {
			s.die(wrongState, "never gets %s", what)
		}
	}
}

func (s *sqlite) lockToWrite() {
	s.persist("the write lock", func() bool { return s.lock(opSetLk, unix.F_WRLCK, walWriteLock) })
}

func checksum(header []byte) uint64 {
	return crc64.Checksum(header[:walChecksumAt], crc64.MakeTable(crc64.ISO))
}

// loadHeader needs no lock. The header is valid if its two copies are equal, and have the right checksum.
func (s *sqlite) loadHeader() (frames int, valid bool) {
	header, second := s.load(s.index, 0, walHeaderBytes), s.load(s.index, walHeaderBytes, walHeaderBytes)
	valid = bytes.Equal(header, second) && native.Uint32(header) == walIndexVersion &&
		native.Uint64(header[walChecksumAt:]) == checksum(header)
	return int(native.Uint32(header[walFramesAt:])), valid
}

func (s *sqlite) storeHeader(frames int) {
	header := make([]byte, walHeaderBytes)
	native.PutUint32(header, walIndexVersion)
	native.PutUint32(header[walFramesAt:], uint32(frames))
	native.PutUint64(header[walChecksumAt:], checksum(header))
	s.store(walHeaderBytes, header)
	s.compute()
	s.store(0, header)
}

// readLog gives the numbers of the first frames, as far as those are whole.
func (s *sqlite) readLog(frames int) (list []byte) {
	data := s.read(s.log, int64(frames+1)*frameBytes)
	for ; len(list) < frames && len(data) >= frameBytes; data = data[frameBytes:] {
		if data[0] == 0 || bytes.Count(data[:frameBytes], data[:1]) != frameBytes {
			break
		}
		list = append(list, data[0])
	}
	return list
}

// recoverIndex rebuilds the index from the log, unless it is valid. The caller has the write lock.
func (s *sqlite) recoverIndex() (frames int) {
	if frames, valid := s.loadHeader(); valid {
		return frames
	}
	s.db.history.note(s.name, "rebuilds the index")
	list := s.readLog(math.MaxUint8)
	s.store(walEntriesAt, list)
	s.storeHeader(len(list))
	return len(list)
}

func (s *sqlite) transact(see func([]byte), number byte) {
	frames, valid := s.loadHeader()
	if !valid || number != 0 {
		s.lockToWrite()
		frames = s.recoverIndex()
		if number == 0 {
			s.lock(opSetLk, unix.F_UNLCK, walWriteLock)
		}
	}
	s.persist("a read lock", func() bool { return s.lock(opSetLk, unix.F_RDLCK, walReadLock) })
	s.compute()
	list := s.readLog(frames)
	if entries := s.load(s.index, walEntriesAt, frames); !bytes.Equal(entries, list) {
		s.die(wrongState, "the index has %v, and the log %v", entries, list)
	}
	see(list)
	if number != 0 {
		s.write(s.log, int64(frames)*frameBytes, bytes.Repeat([]byte{number}, frameBytes))
		if s.db.syncs {
			s.fsync(s.log)
		}
		s.compute()
		s.store(walEntriesAt+int64(frames), []byte{number})
		s.storeHeader(frames + 1)
		s.lock(opSetLk, unix.F_UNLCK, walWriteLock)
	}
	s.lock(opSetLk, unix.F_UNLCK, walReadLock)
}

func (s *sqlite) close() {
	s.user.close(s.index)
	s.user.close(s.log)
}
