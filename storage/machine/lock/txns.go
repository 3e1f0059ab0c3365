package lock

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// txns applies the first transactions of c, and at least one, each as a command of its own would be. It stops once
// their results and their history are large.
func (s *stage) txns(c *command.LockTxns) *command.LockResult {
	all := &command.LockResult{}
	var totals []byte
	read, full := uint64(0), s.state.HistoryBytes+batchHistoryBytes
	for _, x := range c.Txns {
		totals = command.Append(totals[:0], s.state)
		res := s.txnOrRefusal(x)
		if res.Refusal == nil {
			s.commit()
			res.Revision = s.state.Revision
		} else {
			s.state.Reset()
			decode(totals, s.state)
		}
		s.reset()
		all.Txns = append(all.Txns, res)
		read += uint64(res.SizeVT())
		if s.state.HistoryBytes+read >= full || dc.Kind(res.Refusal.GetKind()) == dc.TooLarge {
			break
		}
	}
	return all
}

func (s *stage) txnOrRefusal(x *command.LockTxn) *command.LockResult {
	if x.Refusal != nil {
		return &command.LockResult{Refusal: x.Refusal}
	}
	res, err := s.txn(x)
	if err != nil {
		return &command.LockResult{Refusal: command.NewRefusal(err)}
	}
	return res
}

// ReadTxns answers a batch from a view, as applying it would. A transaction that changes a file is dc.Invalid.
func ReadTxns(rd storage.Reader, c *command.LockTxns) (res *command.LockResult, err error) {
	if len(storage.Changes(rd, 0, func(tx storage.Tx) { res = newStage(tx).txns(c) })) > 0 {
		return nil, dc.Errorf(dc.Invalid, "lock.txn", "", "a read-only batch cannot change files")
	}
	return res, nil
}
