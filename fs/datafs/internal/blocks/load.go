package blocks

import (
	"bytes"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A Disk keeps parts of other nodes' blocks on this node's disk. blockcache.Cache is one.
type Disk interface {
	// Read returns 0 for a miss. After an error, dst must not be used again.
	Read(id file.BlockID, off int64, dst []byte) (int, error)
	Put(id file.BlockID, off int64, data []byte, last bool)
	Status() file.CacheStatus
}

// maxChunkReaders is how many readers a chunk remembers.
const maxChunkReaders = 16

// A readerKey is who has been allowed to read a chunk on a worker, and through which file.
type readerKey struct {
	identity string
	ino      file.Ino
	snapshot file.SnapshotID
	ctime    int64 // changes with the file's mode; 0 for those whom that does not concern
}

// SourceOf describes a read of a file with these attributes.
func (c *Cache) SourceOf(ctx context.Context, ino file.Ino, a *file.Attr) Source {
	src := Source{ino: ino, image: a.Disk.Image && file.SnapshotOf(ctx) == 0}
	if c.cfg.Worker {
		who, _ := dc.PrincipalOf(ctx)
		src.reader = readerKey{identity: who.Identity(), ino: ino, snapshot: file.SnapshotOf(ctx)}
		if who.UID != 0 && who.UID != a.UID && !src.image {
			src.reader.ctime = a.Ctime
		}
	}
	return src
}

// admit checks a worker's reader for a chunk that was fetched for another, or before the file's mode changed.
func (c *Cache) admit(ctx context.Context, src *Source, ch *chunk) error {
	if !c.cfg.Worker {
		return nil
	}
	c.mu.Lock()
	known := slices.Contains(ch.readers, src.reader)
	c.mu.Unlock()
	if known {
		return nil
	}
	if !src.permitted {
		if err := c.cfg.Permit(ctx, src.ino); err != nil {
			return err
		}
		src.permitted = true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	ch.readers = append(ch.readers[max(0, len(ch.readers)+1-maxChunkReaders):], src.reader)
	return nil
}

// load gets the bytes of a chunk from this node's disk, or else from another node.
func (c *Cache) load(ctx context.Context, src Source, ch *chunk, nodes []dc.NodeID) ([]byte, error) {
	id, buf := ch.region.block, newChunkBuffer(ch.to-ch.from)
	onDisk := c.cfg.Disk != nil && !src.image && len(nodes) > 0 // a block without nodes is still in this node's memory
	if onDisk {
		switch n, err := c.cfg.Disk.Read(id, ch.from, buf); {
		case err != nil:
			buf = newChunkBuffer(ch.to - ch.from)
		case n > 0 && c.cfg.Worker:
			return trimmed(buf, n), c.cfg.Permit(ctx, src.ino)
		case n > 0:
			return trimmed(buf, n), nil
		}
	}
	n, err := c.cfg.Store.ReadBlock(ctx, src.ino, id, nodes, ch.from, buf)
	if err == nil && onDisk {
		c.cfg.Disk.Put(id, ch.from, buf[:n], n < len(buf))
	}
	return trimmed(buf, n), err
}

// trimmed gives the first n bytes of buf, which a short block may have left nearly empty.
func trimmed(buf []byte, n int) []byte {
	if n >= cap(buf)/2 {
		return buf[:n]
	}
	defer freeChunkBuffer(buf)
	return bytes.Clone(buf[:n])
}
