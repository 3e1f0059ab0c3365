package command

import (
	"bytes"
	"cmp"
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc"
)

const opKeys = "lock.keys"

// All yields o and the operations that are nested in it, of both branches.
func (o *KeyRequestOp) All() iter.Seq[*KeyRequestOp] {
	return func(yield func(*KeyRequestOp) bool) { o.walk(yield) }
}

func (o *KeyRequestOp) walk(yield func(*KeyRequestOp) bool) bool {
	if o == nil {
		return true
	}
	if !yield(o) {
		return false
	}
	ends := func(inner *KeyRequestOp) bool { return !inner.walk(yield) }
	return !slices.ContainsFunc(o.RequestTxn.GetSuccess(), ends) && !slices.ContainsFunc(o.RequestTxn.GetFailure(), ends)
}

// A KeyAccess is a key, or with End a range of keys, that an operation may read or write.
type KeyAccess struct {
	Key, End    []byte
	Read, Write bool
}

// Accesses yields all that o may read or write, whichever branches run.
func (o *KeyRequestOp) Accesses() iter.Seq[KeyAccess] {
	return func(yield func(KeyAccess) bool) {
		for o := range o.All() {
			for _, c := range o.RequestTxn.GetCompare() {
				if !yield(KeyAccess{Key: c.GetKey(), End: c.GetRangeEnd(), Read: true}) {
					return
				}
			}
			r, p, d := o.RequestRange, o.RequestPut, o.RequestDeleteRange
			if r != nil && !yield(KeyAccess{Key: r.Key, End: r.RangeEnd, Read: true}) ||
				p != nil && !yield(KeyAccess{Key: p.Key, Read: p.PrevKv || p.IgnoreValue, Write: true}) ||
				d != nil && !yield(KeyAccess{d.Key, d.RangeEnd, d.PrevKv || len(d.RangeEnd) > 0, true}) {
				return
			}
		}
	}
}

// Writes tells whether c may change anything.
func (c *KeyCall) Writes() bool {
	for a := range c.Op.Accesses() {
		if a.Write {
			return true
		}
	}
	return c.Prepare || c.Compact != nil
}

// Scans tells whether c names a range of keys.
func (c *KeyCall) Scans() bool {
	for a := range c.Op.Accesses() {
		if len(a.End) > 0 {
			return true
		}
	}
	return false
}

// Check refuses a call that is malformed or too large, whatever the state is.
func (c *KeyCall) Check() error {
	if c.Op == nil {
		return nil
	}
	total := 0
	if err := c.Op.check(dc.MaxKeyTxnOps, &total); err != nil {
		return err
	}
	if size := c.SizeVT(); size > dc.MaxKeyRequestBytes {
		return dc.Errorf(dc.TooLarge, opKeys, "", "a request of %d bytes exceeds the limit of %d KiB (MaxKeyRequestBytes)",
			size, dc.MaxKeyRequestBytes/dc.KiB)
	}
	if c.Op.RequestTxn == nil {
		return nil
	}
	_, err := keyChangesOf([]*KeyRequestOp{c.Op})
	return err
}

// check allows a transaction so many operations in a branch. total counts those of the whole request.
func (o *KeyRequestOp) check(allowed int, total *int) error {
	switch {
	case o.GetRequestRange() != nil:
		r := o.RequestRange
		if KeyRangeRequest_SortOrder_name[int32(r.SortOrder)] == "" ||
			KeyRangeRequest_SortTarget_name[int32(r.SortTarget)] == "" {
			return dc.Errorf(dc.Invalid, opKeys, "", "unknown sort order or target")
		}
		return checkKeyRange(r.Key, r.RangeEnd)
	case o.GetRequestPut() != nil:
		p := o.RequestPut
		if p.IgnoreValue && len(p.Value) > 0 || p.IgnoreLease && p.Lease != 0 {
			return dc.Errorf(dc.Invalid, opKeys, "", "a put gives a value or lease that it also ignores")
		}
		return checkKeyRange(p.Key, nil)
	case o.GetRequestDeleteRange() != nil:
		return checkKeyRange(o.RequestDeleteRange.Key, o.RequestDeleteRange.RangeEnd)
	case o.GetRequestTxn() != nil:
		return o.RequestTxn.check(allowed, total)
	}
	return dc.Errorf(dc.KeyNotFound, opKeys, "", "an operation is empty") // the kind is etcd's choice
}

func (t *KeyTxnRequest) check(allowed int, total *int) error {
	n := max(len(t.Compare), len(t.Success), len(t.Failure))
	if *total += len(t.Compare) + len(t.Success) + len(t.Failure); n > allowed || *total > dc.MaxKeyRequestOps {
		return dc.Errorf(dc.KeyTooManyOps, opKeys, "",
			"a transaction may have %d operations in a branch (MaxKeyTxnOps), and %d in all (MaxKeyRequestOps)",
			dc.MaxKeyTxnOps, dc.MaxKeyRequestOps)
	}
	for _, c := range t.Compare {
		if KeyCompare_Result_name[int32(c.GetResult())] == "" || KeyCompare_Target_name[int32(c.GetTarget())] == "" {
			return dc.Errorf(dc.Invalid, opKeys, "", "unknown result or target of a compare")
		}
		if err := checkKeyRange(c.GetKey(), c.GetRangeEnd()); err != nil {
			return err
		}
	}
	for _, o := range slices.Concat(t.Success, t.Failure) {
		if err := o.check(allowed-n, total); err != nil {
			return err
		}
	}
	return nil
}

// checkKeyRange allows the bounds of a range one more byte, since clients append a zero to name the next key.
func checkKeyRange(key, end []byte) error {
	if len(key) == 0 {
		return dc.Errorf(dc.Invalid, opKeys, "", "the key is empty")
	}
	if n := max(len(key), len(end)); n > dc.MaxKeySpaceKeyBytes+min(len(end), 1) {
		return dc.Errorf(dc.TooLarge, opKeys, "", "a key of %d bytes exceeds the limit of %d (MaxKeySpaceKeyBytes)",
			n, dc.MaxKeySpaceKeyBytes)
	}
	return nil
}

// keyChanges is what a branch of a transaction may put and delete.
type keyChanges struct {
	puts    map[string]bool
	deletes []*KeyDeleteRangeRequest
}

// keyChangesOf refuses a branch that changes a key twice. Like etcd, it lets two cases pass: a deletion without an
// upper bound, and a nested put that a later nested transaction deletes.
func keyChangesOf(branch []*KeyRequestOp) (keyChanges, error) {
	all := keyChanges{puts: map[string]bool{}}
	for _, o := range branch {
		if o.RequestDeleteRange != nil {
			all.deletes = append(all.deletes, o.RequestDeleteRange)
		}
	}
	for _, o := range branch {
		if o.RequestTxn == nil {
			continue
		}
		success, err := keyChangesOf(o.RequestTxn.Success)
		failure, otherErr := keyChangesOf(o.RequestTxn.Failure)
		if err := cmp.Or(err, otherErr); err != nil {
			return all, err
		}
		maps.Copy(success.puts, failure.puts) // only one of the two runs
		for key := range success.puts {
			if err := all.put([]byte(key)); err != nil {
				return all, err
			}
		}
		all.deletes = append(append(all.deletes, success.deletes...), failure.deletes...)
	}
	for _, o := range branch {
		if o.RequestPut != nil {
			if err := all.put(o.RequestPut.Key); err != nil {
				return all, err
			}
		}
	}
	return all, nil
}

func (c keyChanges) put(key []byte) error {
	deletes := func(d *KeyDeleteRangeRequest) bool {
		return !bytes.Equal(d.RangeEnd, []byte{0}) && KeyInRange(key, d.Key, d.RangeEnd)
	}
	if c.puts[string(key)] || slices.ContainsFunc(c.deletes, deletes) {
		return dc.Errorf(dc.KeyDuplicate, opKeys, "", "the transaction changes a key twice")
	}
	c.puts[string(key)] = true
	return nil
}
