package data

import (
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// BytesByOwner sums by uid the written bytes of up to limit inodes after one, with or without a name. It returns how
// many it has read, and where to go on, which is 0 at the end.
func BytesByOwner(rd storage.Reader, from file.Ino, limit int) (sums map[uint32]int64, read int, last file.Ino) {
	sums = map[uint32]int64{}
	share := LoadShare(rd)
	var in command.DataInode
	for k, v := range rd.Scan(after(key(kindInode, 0), inodeKey(from))) {
		if share.Owns(inoIn(k)) {
			in.Reset()
			decode("inode", v, &in)
			sums[in.Uid] += in.Allocated
		}
		if read++; read == limit {
			return sums, read, inoIn(k)
		}
	}
	return sums, read, 0
}
