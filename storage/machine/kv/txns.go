package kv

import (
	"errors"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A batch ends once its transactions have read and written batchBytes. Each row counts as at least batchRowBytes.
// Replicas must agree on where it ends, so both are part of the format.
const (
	batchBytes    = 1 * dc.MiB
	batchRowBytes = 256
)

// txns applies each transaction as a command of its own would be. A single operation without conditions fails before
// it stages anything, so consecutive ones share a stage, and the table's totals are written once for them.
func (a applier) txns(c *command.KVTxns) (*command.KVResult, error) {
	const op = "kv.txn"
	shared, err := a.stage(op, c.Table)
	if err != nil {
		return nil, err
	}
	flush := func() {
		if shared != nil {
			shared.flush()
			shared = nil
		}
	}
	defer flush()
	return runBatch(c, func(x *command.KVTxn) (res *command.KVResult, written int, err error) {
		if len(x.Conditions) > 0 || len(x.Then)+len(x.Otherwise) > 1 {
			flush()
			res, err = a.staged(op, c.Table, func(s *stage) (*command.KVResult, error) {
				res, written, err = s.measuredTxn(x)
				return res, err
			})
			return res, written, err
		}
		if shared == nil {
			if shared, err = a.stage(op, c.Table); err != nil {
				return nil, 0, err
			}
		}
		defer shared.flushRows()
		return shared.measuredTxn(x)
	})
}

// measuredTxn stages a transaction, and tells how much it writes.
func (s *stage) measuredTxn(x *command.KVTxn) (res *command.KVResult, writtenBytes int, err error) {
	s.undoBytes, s.entryBytes = 0, 0
	if res, err = s.txn(x); err == nil {
		res.Revision = s.state.Revision
	}
	for _, staged := range s.rows.all {
		writtenBytes += len(staged.row.GetValue())
	}
	return res, writtenBytes + s.undoBytes + s.entryBytes, err
}

// ReadTxns answers a batch from a view, as applying it would. A transaction that writes a row is dc.Invalid.
func ReadTxns(rd storage.Reader, c *command.KVTxns) (res *command.KVResult, err error) {
	storage.Changes(rd, 0, func(tx storage.Tx) {
		var s *stage
		rows := &unpackingTx{tx, unpacked{stored: rd}, loadState(rd).ClockMs}
		a := applier{tx: rows, version: Version, anyRanges: true}
		if s, err = a.stage("kv.txn", c.Table); err != nil {
			return
		}
		res, err = runBatch(c, s.measuredTxn)
		if s.changed {
			res, err = nil, dc.Errorf(dc.Invalid, "kv.txn", "", "a read-only batch cannot change rows")
		}
	})
	return res, err
}

// runBatch runs the first transactions of c, and at least one. It stops before one whose rows are in another group,
// so that no later one overtakes it.
func runBatch(
	c *command.KVTxns, run func(*command.KVTxn) (_ *command.KVResult, writtenBytes int, _ error),
) (*command.KVResult, error) {
	all := &command.KVResult{Txns: make([]*command.KVResult, 0, len(c.Txns))}
	one := &command.KVTxn{Owner: c.Owner, Caller: c.Caller}
	for i, size := 0, 0; i < len(c.Txns) && size < batchBytes; i++ {
		x := c.Txns[i]
		if x.Refusal != nil {
			all.Txns = append(all.Txns, &command.KVResult{Refusal: x.Refusal})
			continue
		}
		one.Conditions, one.Then, one.Otherwise = x.Conditions, x.Then, x.Otherwise
		res, written, err := run(one)
		switch moved := errors.Is(err, dc.WrongEpoch); {
		case moved && i == 0:
			return nil, err
		case moved:
			return all, nil
		case errors.Is(err, dc.TooLarge): // it may have read up to its limit first
			size = batchBytes
			fallthrough
		case err != nil:
			res = &command.KVResult{Refusal: command.NewRefusal(err)}
		}
		all.Txns = append(all.Txns, res)
		size += written + readBytes(res) + batchRowBytes*(len(x.Conditions)+len(x.Then)+len(x.Otherwise))
	}
	return all, nil
}

// get adds a row to the result, as the transaction has left it so far.
func (s *stage) get(key []byte, res *command.KVResult) error {
	const op = "kv.txn"
	if err := CheckKey(op, key); err != nil {
		return err
	}
	read := &command.KVRead{Key: key, Dir: s.isDir(key)}
	if r := s.row(key); r != nil && !r.Dir {
		read.Value, read.Version = r.Value, r.Revision
	}
	if res.Reads = append(res.Reads, read); readBytes(res) > dc.MaxKVTxnReadBytes {
		return readsTooMuch(key)
	}
	return nil
}

func readsTooMuch(key []byte) error {
	return dc.Errorf(dc.TooLarge, opTxn, shorten(key),
		"the transaction gets more than %d MiB (MaxKVTxnReadBytes)", dc.MaxKVTxnReadBytes/dc.MiB)
}

func readBytes(res *command.KVResult) (n int) {
	for _, r := range res.Reads {
		n += len(r.Value)
	}
	return n
}
