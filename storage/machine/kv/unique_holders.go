package kv

import (
	"bytes"
	"crypto/sha256"
	"iter"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage/command"
)

// Who has a value of a unique index: a row, a prepared transaction, or a row whose value is being replaced.

// These are part of the format.
const (
	thenBranch      = 1
	otherwiseBranch = 2
	digestBytes     = 16

	// A half-written row keeps its values for keptMs after its last write.
	keptMs       = 2000
	maxKeptBytes = 32 << 10 // in a table's record
)

// A holder has a value.
type holder struct {
	stored  []byte // the key of a row; nil for a transaction
	claim   []byte // of a transaction: a byte with its branches, and its id
	pending bool   // it may have given the value up, or may never get it
}

func digestOf(b []byte) []byte {
	sum := sha256.Sum256(b)
	return sum[:digestBytes]
}

func claimKey(valueDigest []byte) []byte { return append([]byte{rowClaim, 'v'}, valueDigest...) }
func claimsPrefix(txn []byte) []byte     { return append([]byte{rowClaim, 't'}, txn...) }

// holders yields those of a value in the ranges that the group serves.
func (t *Table) holders(value []byte, clockMs int64) iter.Seq[holder] {
	return func(yield func(holder) bool) {
		for _, stored := range entriesIn(t.r, keysUnder(value)) {
			key := pathOf(stored)
			if !t.RangeAt(t.Route(key)).Readable() || t.hasExpired(key) {
				continue
			}
			if !yield(holder{stored, nil, t.mayLose(key, value)}) {
				return
			}
		}
		if t.Record.Prepared == 0 && len(t.Record.Kept) == 0 {
			return
		}
		digest := digestOf(value)
		if claim, ok := t.r.Get(claimKey(digest)); ok && !yield(holder{nil, claim, true}) {
			return
		}
		for _, k := range t.Record.Kept {
			has := slices.ContainsFunc(k.Values, func(v []byte) bool { return bytes.Equal(v, digest) })
			pending := k.PendingMs == 0 || k.PendingMs > clockMs
			if has && k.UntilMs > clockMs && !yield(holder{rowKey(t.id, k.Key), nil, pending}) {
				return
			}
		}
	}
}

// hasExpired tells whether a row has given up its values for good. A prepared transaction can still renew one that
// was present for it, and a rename can take one to a group whose clock is behind.
func (t *Table) hasExpired(key []byte) bool {
	rows, ok := t.r.(Rows)
	if !ok {
		rows = Live(t.r)
	}
	row := storedRow(rows, t.id, key)
	if !expired(rows, row) {
		return false
	}
	if t.notLocked("", key) == nil {
		return t.notLent("", key) == nil
	}
	c := &command.KVPrepare{}
	load(t.r, preparedKey(LockedBy(t.r, t.id, key)), c)
	return row.ExpiresMs <= c.ClockMs
}

// mayLose tells whether an unfinished rename or transaction may take a value from a row. A lock alone does not count,
// because a busy row is never seen unlocked.
func (t *Table) mayLose(key, value []byte) bool {
	if t.notLocked("", key) == nil {
		return t.notLent("", key) != nil
	}
	c := &command.KVPrepare{}
	load(t.r, preparedKey(LockedBy(t.r, t.id, key)), c)
	for _, p := range c.Parts {
		for _, a := range slices.Concat(p.Txn.Then, p.Txn.Otherwise) {
			writes := p.Txn.Table == t.id && !a.GetGet() && bytes.Equal(a.Key, key)
			if writes && !hasValue(t.uniqueValues(&command.KVRow{Value: a.GetPut()}), value) {
				return true
			}
		}
	}
	return false
}

// maxHolders is how many holders of one value a group names. There are more only before the index is verified.
const maxHolders = 8

// UniqueHolders answers another group's question about values of the table.
func (t *Table) UniqueHolders(values [][]byte, clockMs int64) (all []*command.KVValueHolder) {
	table := retag(rowEntry, tablePrefix(t.id))
	for i, value := range values {
		if len(value) <= indexPrefixBytes || !bytes.HasPrefix(value, table) {
			continue
		}
		named := 0
		for h := range t.holders(value, clockMs) {
			out := &command.KVValueHolder{Value: uint32(i)}
			if all, named = append(all, out), named+1; named > maxHolders {
				break
			}
			if out.Pending, out.Claim = h.pending, bytes.Clone(h.claim); h.stored != nil {
				out.Row = digestOf(pathOf(h.stored))
				// The transaction that has locked the row must not wait for itself, in a branch that leaves the row alone.
				if txn := LockedBy(t.r, t.id, pathOf(h.stored)); h.pending && txn != nil {
					out.Claim = append([]byte{thenBranch | otherwiseBranch}, txn...)
				}
			}
		}
	}
	return all
}

// Verdict judges a check by the holders in all other groups, which are listed by value. It is nil if that depends on an
// unfinished change.
func (c *UniqueCheck) Verdict(holders map[string][]*command.KVValueHolder) *command.KVVerdict {
	rewritten := map[string]bool{}
	for _, key := range c.rewritten {
		rewritten[string(digestOf(key))] = true
	}
	verdict := &command.KVVerdict{Digest: c.Digest}
	for i, value := range c.Values {
		for _, h := range holders[string(value)] {
			switch own := len(h.Claim) > 0 && bytes.Equal(h.Claim[1:], c.txn); {
			case rewritten[string(h.Row)], own && uint32(h.Claim[0])&c.branch == 0:
			case h.Pending && !own:
				verdict = nil
			default:
				return &command.KVVerdict{Digest: c.Digest, Taken: new(uint32(i))}
			}
		}
	}
	return verdict
}

// NoteRewrites tells each part of a transaction which rows of its table the other parts write.
func NoteRewrites(parts []*command.KVPart) {
	written := func(keys [][]byte, actions []*command.KVAction) [][]byte {
		for _, a := range actions {
			if !a.GetGet() {
				keys = append(keys, a.Key)
			}
		}
		return keys
	}
	for _, p := range parts {
		for _, other := range parts {
			if other != p && other.Txn.Table == p.Txn.Table {
				p.ThenElsewhere = written(p.ThenElsewhere, other.Txn.Then)
				p.OtherwiseElsewhere = written(p.OtherwiseElsewhere, other.Txn.Otherwise)
			}
		}
	}
}

func (u *uniqueChecks) scopeOf(p *command.KVPart, succeeded bool) uniqueScope {
	id := u.command.GetPrepare().GetId()
	if id == nil {
		id = u.command.GetDecide().GetId()
	}
	if succeeded {
		return uniqueScope{id, thenBranch, p.ThenElsewhere}
	}
	return uniqueScope{id, otherwiseBranch, p.OtherwiseElsewhere}
}

// checkLanding checks the rows of a rename from another group, where the old names have the same values.
func (s *stage) checkLanding(c *command.KVLand) error {
	for _, p := range c.Rows {
		s.scope.rewritten = append(s.scope.rewritten, slices.Concat(c.Intent.Rename.From, p.Key))
	}
	return s.checkUnique("kv.rename", &s.rows)
}

// claimValues stores the values that either branch of a prepared transaction needs, since its commit cannot fail.
func (a applier) claimValues(txn []byte) (claimed bool) {
	for _, check := range a.unique.passed {
		for _, value := range check.Values {
			digest, branches := digestOf(value), byte(check.branch)
			if earlier, ok := a.tx.Get(claimKey(digest)); ok {
				branches |= earlier[0]
			}
			a.tx.Set(claimKey(digest), append([]byte{branches}, txn...))
			a.tx.Set(append(claimsPrefix(txn), digest...), nil)
		}
	}
	return len(a.unique.passed) > 0
}

func (a applier) releaseClaims(txn []byte) {
	var keys [][]byte
	for k := range a.tx.Scan(keysUnder(claimsPrefix(txn))) {
		keys = append(keys, bytes.Clone(k), claimKey(k[len(k)-digestBytes:]))
	}
	for _, k := range keys {
		a.tx.Delete(k)
	}
}

// keepValues follows a put. Between the writes of a replacement a row is not JSON. If another row took its values then,
// the replacement could be neither completed nor undone. It reports whether the writer must end a reservation.
func (s *stage) keepValues(c *command.KVPut, value []byte, old *command.KVRow) (reserving bool) {
	t, key := s.Record, c.Key
	if !HasUnique(t) {
		t.Kept = nil
		return false
	}
	own, others := &command.KVKeptValues{Key: key, UntilMs: s.tx.Clock() + keptMs}, 0
	if c.Reserve {
		own.PendingMs, own.UntilMs = own.UntilMs, s.tx.Clock()+dc.KVReserveTime.Milliseconds()
	}
	t.Kept = slices.DeleteFunc(t.Kept, func(k *command.KVKeptValues) bool {
		switch {
		case k.UntilMs <= s.tx.Clock():
		case bytes.Equal(k.Key, key):
			own.Values = k.Values
		default:
			others += keptBytes(k)
			return false
		}
		return true
	})
	if old == nil || !jsonfield.Unfinished(value) {
		return false
	}
	for _, v := range s.uniqueValues(old) {
		own.Values = append(own.Values, digestOf(v))
	}
	if len(own.Values) == 0 || others+keptBytes(own) > maxKeptBytes {
		return false
	}
	t.Kept = append(t.Kept, own)
	return c.Reserve
}

// endReservation frees the values that a put with Reserve has kept for a row.
func (s *stage) endReservation(key []byte) {
	s.Record.Kept = slices.DeleteFunc(s.Record.Kept, func(k *command.KVKeptValues) bool {
		ends := k.PendingMs != 0 && bytes.Equal(k.Key, key)
		s.amended = s.amended || ends
		return ends
	})
}

func keptBytes(k *command.KVKeptValues) int { return len(k.Key) + len(k.Values)*digestBytes }
