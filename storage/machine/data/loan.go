package data

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// lend holds inodes for a command of another group. It never waits, so no two commands wait for each other.
func (o *operation) lend(c *command.DataLend) (*command.DataResult, error) {
	ino := file.Ino(c.Ino)
	if c.Slot != nil {
		ino = file.FirstIno(uint16(*c.Slot))
	}
	if !o.share.Spread() || !o.share.Free(ino) || len(o.share.Loans) >= file.MaxLoans {
		return nil, NotFree(ino)
	}
	l := &command.DataLoan{Id: c.Id, Home: c.Home, Round: c.Round, Lender: o.share.Number, Fresh: c.Slot != nil}
	o.share.Loans = append(o.share.Loans, l)
	if l.Fresh {
		l.Inos = []uint64{uint64(o.nextIno(ino.Slot()))}
	} else {
		l.Inos = []uint64{uint64(ino)}
		o.lendAround(l, ino, c)
		for _, ino := range l.Inos { // their leases end now: the change will be made where this group does not see it
			o.touched = append(o.touched, file.Ino(ino))
		}
	}
	o.putShare()
	return &command.DataResult{}, nil
}

// lendAround adds to a loan of ino what the command is likely to ask for next.
func (o *operation) lendAround(l *command.DataLoan, ino file.Ino, c *command.DataLend) {
	room := file.MaxLentInodes
	for _, l := range o.share.Loans {
		room -= len(l.Inos)
	}
	add := func(ino file.Ino) bool {
		if room--; room < 0 || !o.share.Free(ino) || o.delegations.Of(o.tx, ino) != nil {
			return false
		}
		l.Inos = append(l.Inos, uint64(ino))
		return true
	}
	if c.Above == 0 {
		for _, name := range c.Names {
			if d, ok := loadDentry(o.tx, ino, name); ok {
				add(file.Ino(d.Ino))
			}
		}
	}
	for range c.Above {
		in, ok := loadInode(o.tx, ino)
		if !ok || file.Ino(in.Parent) == file.Root || in.Parent == noParent || !add(file.Ino(in.Parent)) {
			break
		}
		ino = file.Ino(in.Parent)
	}
}

// Loan gives what c has lent, with the rows, which stay as they are while it lasts; nil if it has ended. They are no part of c's result, for results are stored.
func Loan(rd storage.Reader, c *command.DataLend) *command.DataLoan {
	for _, l := range LoadShare(rd).GetLoans() {
		if l.Id != c.Id {
			continue
		}
		l.Names = c.Names
		for _, ino := range l.Inos {
			l.Rows = append(l.Rows, lentRows(rd, file.Ino(ino), c.Names)...)
		}
		return l
	}
	return nil
}

// lentRows gives what commands about names read of an inode: itself, the entries of those names, its first entry for [empty], and its first two back links for [operation.dropLink].
func lentRows(rd storage.Reader, ino file.Ino, names [][]byte) (rows []*command.DataRow) {
	keys := [][]byte{inodeKey(ino), relayoutKey(ino)}
	for _, name := range names {
		if len(name) <= dc.MaxNameBytes {
			keys = append(keys, dentryKey(ino, name))
		}
	}
	for _, k := range keys {
		if v, ok := rd.Get(k); ok {
			rows = append(rows, &command.DataRow{Key: k, Value: v})
		}
	}
	kind, left := byte(kindLink), 2
	if in, ok := loadInode(rd, ino); ok && isDir(in) {
		kind, left = kindDentry, 1
		rows = append(rows, keptXattrs(rd, in)...)
	}
	for k, v := range rd.Scan(prefix(inoKey(kind, ino, 0))) {
		rows = append(rows, &command.DataRow{Key: bytes.Clone(k), Value: bytes.Clone(v)})
		if left--; left == 0 {
			break
		}
	}
	return rows
}

// settle ends a loan. No two have one id, so a second settlement does nothing.
func (o *operation) settle(c *command.DataSettle) (*command.DataResult, error) {
	i := slices.IndexFunc(o.share.GetLoans(), func(l *command.DataLoan) bool { return l.Id == c.Id })
	if i < 0 {
		return &command.DataResult{}, nil
	}
	if o.share.Loans[i].Fresh && len(c.Rows) > 0 {
		o.space().Inodes++
	}
	for _, r := range c.Rows {
		writeRow(o.tx, r)
		if kind := r.Key[prefixBytes-1]; !r.Deleted && (kind == kindOrphan || kind == kindRemoval) {
			o.tx.Emit(Orphaned{Ino: inoIn(r.Key)})
		} else if kind == kindLayout {
			o.tx.Emit(RelayoutQueued{})
		}
	}
	o.share.Loans = slices.Delete(o.share.Loans, i, i+1)
	o.putShare()
	return &command.DataResult{}, nil
}

// recall tells whether a loan has been used, and if not sees to it that it never is: the round ends. That needs no clock and leaves no row; other commands
// that are under way with loans are refused too, and tried again.
func (o *operation) recall(c *command.DataRecall) (*command.DataResult, error) {
	if _, ok := o.tx.Get(decidedKey(c.Id)); ok {
		return &command.DataResult{Decided: []uint64{c.Id}}, nil
	}
	if o.share.Spread() && o.share.Round <= c.Round {
		o.share.Round = c.Round + 1
		o.putShare()
	}
	return &command.DataResult{}, nil
}

func (o *operation) settled(c *command.DataSettled) (*command.DataResult, error) {
	for _, id := range c.Ids {
		o.tx.Delete(decidedKey(id))
	}
	return &command.DataResult{}, nil
}

// Decision finds what a command has written of a loan's inodes, unless the lender is known to have it.
func Decision(rd storage.Reader, loan uint64) (*command.DataSettle, bool) {
	b, ok := rd.Get(decidedKey(loan))
	if !ok {
		return nil, false
	}
	s := &command.DataSettle{}
	decode("decision", b, s)
	return s, true
}

// Decided lists the loans that there is a decision for.
func Decided(rd storage.Reader) (loans []uint64) {
	span := prefix(key(kindDecided, 0))
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		loans = append(loans, uint64(inoIn(k)))
	}
	return loans
}
