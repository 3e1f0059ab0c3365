// Package edit changes the rows of a shard that no replica has open, without a log.
//
// Every change is an entry of its own, so memory does not grow with the shard. The entries are in no Raft log: the
// result can only become the first replica of a group that begins at the edited state.
package edit

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// One entry of [Editor.Each] takes this many rows, or slightly more than this many bytes.
const (
	pageRows  = 1024
	pageBytes = dc.MiB
)

// An Editor has one shard open. After the first failure it does nothing, and Err returns that failure.
type Editor struct {
	// Shard is for reading and for loading a snapshot.
	Shard *storage.Shard

	clockMs int64
	change  func(storage.Tx)
	stopped func() error // see StopWith; may be nil
	err     error
}

// Open opens or creates the shard in dir. Changes carry the time clockMs, in Unix milliseconds.
func Open(dir string, clockMs int64) (*Editor, error) {
	e := &Editor{clockMs: clockMs}
	var err error
	e.Shard, err = storage.Open(dir, machine{e}, storage.Config{
		ShelveAfter: -1,
		Fatal:       func(error) {}, // the shard then refuses all calls with that error
	})
	return e, err
}

type machine struct{ e *Editor }

func (m machine) Apply(tx storage.Tx, _ []byte) ([]byte, error) {
	m.e.change(tx)
	return nil, nil
}

// Do applies change as one entry. Like a command, it must do a bounded amount of work.
func (e *Editor) Do(change func(tx storage.Tx)) {
	if e.failed() {
		return
	}
	e.change = change
	at := e.Shard.Mark()
	results := e.Shard.Apply([]storage.Entry{{
		Index: at.Index + 1, Term: max(at.Term, 1), Clock: e.clockMs,
		Commands: [][]byte{command.Encode(dc.RequestID{}, nil)},
	}})
	e.Fail(results[0][0].Err)
}

// Repeat applies change until it returns false.
func (e *Editor) Repeat(change func(tx storage.Tx) (more bool)) {
	for more := true; more && e.err == nil; {
		e.Do(func(tx storage.Tx) { more = change(tx) })
	}
}

// Each calls change for every row of a forward span, in key order. It may set or delete that row.
func (e *Editor) Each(span storage.Span, change func(tx storage.Tx, key, value []byte)) {
	e.Repeat(func(tx storage.Tx) (more bool) {
		var keys, values [][]byte
		size := 0
		for k, v := range tx.Scan(span) {
			if more = len(keys) == pageRows || size >= pageBytes; more {
				span.Start = bytes.Clone(k)
				break
			}
			keys, values, size = append(keys, bytes.Clone(k)), append(values, bytes.Clone(v)), size+len(k)+len(v)
		}
		for i, k := range keys {
			change(tx, k, values[i])
		}
		return more
	})
}

// Delete removes all rows of a span.
func (e *Editor) Delete(span storage.Span) {
	span.KeysOnly = true
	e.Each(span, func(tx storage.Tx, key, _ []byte) { tx.Delete(key) })
}

// View runs read on the present state.
func (e *Editor) View(read func(r storage.Reader)) {
	if e.err == nil {
		e.Fail(e.Shard.View(func(r storage.Reader) error { read(r); return nil }))
	}
}

// Fail ends the editing with err, unless that is nil or it has failed before. A change may call it.
func (e *Editor) Fail(err error) {
	if e.err == nil {
		e.err = err
	}
}

// Err returns the first failure.
func (e *Editor) Err() error { return e.err }

// Close makes the changes durable and closes the shard. It returns the first failure.
func (e *Editor) Close() error {
	e.Fail(e.Shard.Close())
	return e.err
}
