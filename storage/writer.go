package storage

import (
	"encoding/binary"
	"errors"
	"iter"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/pb"
)

// loadRows is the number of rows from which they go to Badger by a loader, which costs more to begin with and less for each.
const loadRows = 64

// write commits about count rows, in key order, at one version; the applied mark comes last. Until the shard moves its applied index nothing of it is seen.
func (g *generation) write(rows iter.Seq[row], count int, m Mark, clock int64, boot string) error {
	w := writer{db: g.db, version: uint64(m.Index)}
	if count >= loadRows {
		l := loader{KVLoader: g.db.NewKVLoader(1), version: w.version}
		for r := range rows {
			g.writeRow(&l, r, w.version)
		}
		w.err = errors.Join(l.err, l.Finish())
	} else {
		for r := range rows {
			g.writeRow(&w, r, w.version)
		}
	}
	w.set([]byte(appliedKey), encodeApplied(m, clock, boot), 0)
	w.commit()
	return w.err
}

// A sink takes rows for Badger. After an error it takes no more, and keeps that.
type sink interface {
	set(key, value []byte, meta byte)
	remove(key []byte)
}

// A loader hands rows to Badger in the order they come. A transaction would shuffle them through a map, and each would find the memtable's path to
// its place gone from the processor's cache.
type loader struct {
	*badger.KVLoader
	version uint64
	row     pb.KV
	meta    [2]byte
	err     error
}

// tombstone is the meta byte of a deleted row in Badger's backups, which is what a KVLoader reads.
const tombstone = 1

func (l *loader) set(key, value []byte, meta byte) { l.add(key, value, meta, 0) }
func (l *loader) remove(key []byte)                { l.add(key, nil, 0, tombstone) }

func (l *loader) add(key, value []byte, userMeta, meta byte) {
	if l.err != nil {
		return
	}
	l.meta = [2]byte{userMeta, meta}
	l.row.Key, l.row.Value, l.row.UserMeta, l.row.Meta, l.row.Version = key, value, l.meta[:1], l.meta[1:], l.version
	l.err = l.Set(&l.row)
}

func (g *generation) writeRow(w sink, r row, version uint64) {
	had := g.large[string(r.key)]
	chunks := 0
	switch {
	case r.dropped:
		w.remove(r.key)
		g.garbage.add(deleteCost)
	case len(r.value) <= chunkBytes:
		w.set(r.key, r.value, 0)
	default:
		for rest := r.value; len(rest) > 0; chunks++ {
			n := min(len(rest), chunkBytes)
			w.set(chunkKey(r.key, chunks), rest[:n], 0)
			rest = rest[n:]
		}
		w.set(r.key, binary.BigEndian.AppendUint32(nil, uint32(chunks)), largeValue)
	}
	for i := chunks; i < had; i++ {
		w.remove(chunkKey(r.key, i))
		g.garbage.addChunk(version)
	}
	if chunks > 0 {
		g.large[string(r.key)] = chunks
	} else if had > 0 {
		delete(g.large, string(r.key))
	}
}

func chunkKey(key []byte, number int) []byte {
	b := make([]byte, 0, len(chunkPrefix)+len(key)+4)
	b = append(append(b, chunkPrefix...), key...)
	return binary.BigEndian.AppendUint32(b, uint32(number))
}

// A writer puts rows into Badger transactions of one version, a new one whenever the last is full.
type writer struct {
	db      *badger.DB
	version uint64
	txn     *badger.Txn
	err     error
}

func (w *writer) set(key, value []byte, meta byte) {
	w.do(func() error { return w.txn.SetEntry(&badger.Entry{Key: key, Value: value, UserMeta: meta}) })
}

func (w *writer) remove(key []byte) { w.do(func() error { return w.txn.Delete(key) }) }

func (w *writer) do(op func() error) {
	if w.err != nil {
		return
	}
	if w.txn == nil {
		w.txn = w.db.NewTransactionAt(w.version, true)
	}
	w.err = op()
	if errors.Is(w.err, badger.ErrTxnTooBig) {
		if w.commit(); w.err == nil {
			w.txn = w.db.NewTransactionAt(w.version, true)
			w.err = op()
		}
	}
}

// commit ends the transaction at hand.
func (w *writer) commit() {
	if w.txn == nil {
		return
	}
	if w.err == nil || errors.Is(w.err, badger.ErrTxnTooBig) {
		w.err = w.txn.CommitAt(w.version, nil)
	}
	w.txn.Discard()
	w.txn = nil
}
