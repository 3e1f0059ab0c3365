package datafs

import (
	"bytes"
	"context"
	"slices"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A diskCache keeps parts of other nodes' blocks on this node's disk. blockcache.Cache is one.
type diskCache interface {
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

// sourceOf describes a read of a file with these attributes.
func (c *blockCache) sourceOf(ctx context.Context, ino file.Ino, a *file.Attr) source {
	src := source{ino: ino, image: a.Disk.Image && file.SnapshotOf(ctx) == 0}
	if c.worker {
		who, _ := dc.PrincipalOf(ctx)
		src.reader = readerKey{identity: who.Identity(), ino: ino, snapshot: file.SnapshotOf(ctx)}
		if who.UID != 0 && who.UID != a.UID && !src.image {
			src.reader.ctime = a.Ctime
		}
	}
	return src
}

// admit checks a worker's reader for a chunk that was fetched for another, or before the file's mode changed.
func (c *blockCache) admit(ctx context.Context, src *source, ch *chunk) error {
	if !c.worker {
		return nil
	}
	c.mu.Lock()
	known := slices.Contains(ch.readers, src.reader)
	c.mu.Unlock()
	if known {
		return nil
	}
	if !src.permitted {
		if err := c.permit(ctx, src.ino); err != nil {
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
func (c *blockCache) load(ctx context.Context, src source, ch *chunk, nodes []dc.NodeID) ([]byte, error) {
	id, buf := ch.region.block, newChunkBuffer(ch.to-ch.from)
	onDisk := c.disk != nil && !src.image && len(nodes) > 0 // a block without nodes is still in this node's memory
	if onDisk {
		switch n, err := c.disk.Read(id, ch.from, buf); {
		case err != nil:
			buf = newChunkBuffer(ch.to - ch.from)
		case n > 0 && c.worker:
			return trimmed(buf, n), c.permit(ctx, src.ino)
		case n > 0:
			return trimmed(buf, n), nil
		}
	}
	n, err := c.blocks.ReadBlock(ctx, src.ino, id, nodes, ch.from, buf)
	if err == nil && onDisk {
		c.disk.Put(id, ch.from, buf[:n], n < len(buf))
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

// cacheFiles are .dc/cache and its twin. Every directory has them, for tasks that see only a part of the tree.
func (f *FS) cacheFiles(key string, listed bool) []synth.Named {
	files := synth.StatusFiles("cache", key+"/cache", f.cacheStatus)
	for i := range files {
		files[i].Hidden = !listed
	}
	return files
}

func (f *FS) cacheStatus(context.Context) ([]synth.Pair, error) {
	var s file.CacheStatus
	if f.cfg.Cache != nil {
		s = f.cfg.Cache.Status()
	}
	return []synth.Pair{
		{Key: "limit_bytes", Value: s.LimitBytes},
		{Key: "bytes", Value: s.Bytes},
		{Key: "blocks", Value: s.Blocks},
		{Key: "pending_bytes", Value: s.PendingBytes},
		{Key: "hit_bytes", Value: s.HitBytes},
		{Key: "miss_bytes", Value: s.MissBytes},
		{Key: "dropped_bytes", Value: s.DroppedBytes},
		{Key: "errors", Value: s.Errors},
	}, nil
}
