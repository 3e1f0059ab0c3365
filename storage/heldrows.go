package storage

import "errors"

// SizeBytes estimates the held rows. Old versions count, and rows that are not yet in a table do not.
func (h *Held) SizeBytes() uint64 { return h.size }

// Rows calls fn with the rows that a snapshot of the held state has after a key, in key order, until fn returns false.
// It tells whether it has reached the end. The slices are valid only during the call. The shard's files are in use
// meanwhile, so fn must not block.
func (h *Held) Rows(after []byte, fn func(key []byte, meta byte, value []byte) bool) (done bool, err error) {
	release, err := h.use()
	if err != nil {
		return false, err
	}
	defer release()
	err = h.gen.physical(h.Index, after, func(key []byte, meta byte, value []byte) error {
		if !fn(key, meta, value) {
			return errPieceFull
		}
		return nil
	})
	if errors.Is(err, errPieceFull) {
		return false, nil
	}
	return err == nil, h.shard.noticed(h.gen, err)
}

// View runs fn on the held state, as [Shard.View] does on the current one.
func (h *Held) View(fn func(Reader) error) (err error) {
	release, err := h.use()
	if err != nil {
		return err
	}
	defer release()
	defer func() { err = h.shard.noticed(h.gen, err) }()
	r := h.gen.reader(h.Index)
	defer r.close()
	defer catchFault(&err)
	return fn(machineView{r, h.gen.segments})
}
