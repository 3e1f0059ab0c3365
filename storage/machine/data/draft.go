package data

import (
	"bytes"
	"iter"
	"maps"
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A draft is the transaction of a command that may reach into other groups. It shows the group's rows and those that were lent as one state, so that the rules
// of rename and the others are written once. It writes nothing: the command may yet meet an inode that it lacks.
type draft struct {
	storage.Tx // of the group; only read
	share      Share
	loans      []*command.DataLoan
	lent       map[file.Ino]*command.DataLoan
	rows       map[string]draftRow // lent or written
	events     []any
	numbered   []uint64 // the loans whose new inodes have been made

	delegations Delegations
}

type draftRow struct {
	value            []byte
	written, deleted bool
}

// A Lack is what keeps a command from being applied: an inode, or a number for a new one.
type Lack struct {
	Ino   file.Ino // with Fresh only its slot counts
	Fresh bool
	Name  []byte // Ino was lent, but not this entry of it
	Here  bool   // it is this group's, and not free: there is nothing to borrow

	Delegated bool // a node has it; see [Blocker]

	Names [][]byte // entries that the command is going to look at, besides those that it names
}

// Lacks tries c on a state and tells what it would be refused for lack of; nil if it would succeed, or fail for a reason of its own.
func Lacks(rd storage.Reader, c *command.DataCommand) *Lack {
	o := newOperation(readOnly{rd: rd}, c)
	if o.recalled(c) || slices.ContainsFunc(anchors(c), func(ino uint64) bool { return !o.share.Owns(file.Ino(ino)) }) {
		return nil
	}
	if _, lack, _ := o.try(c); lack != nil && !lack.Delegated {
		lack.Names = o.wantedNames
		return lack
	}
	return nil
}

// readOnly is a Tx of which only a draft makes use.
type readOnly struct {
	storage.Tx
	rd storage.Reader
}

func (r readOnly) Clock() int64                                  { return math.MaxInt64 / 2 } // no removal is held back
func (r readOnly) Get(k []byte) ([]byte, bool)                   { return r.rd.Get(k) }
func (r readOnly) Scan(s storage.Span) iter.Seq2[[]byte, []byte] { return r.rd.Scan(s) }

// decide applies c if it has all that it needs. That is the moment of a change across groups: what it wrote of other groups' inodes is stored for them to get.
func (o *operation) decide(c *command.DataCommand) (*command.DataResult, error) {
	if o.recalled(c) {
		return nil, dc.Errorf(dc.WrongEpoch, "", "", "what other groups had lent for the change has been recalled")
	}
	tx := o.tx
	res, lack, err := o.try(c)
	if lack != nil {
		return nil, NotFree(lack.Ino)
	}
	if err != nil {
		return nil, err
	}
	d := o.draft
	theirs := map[uint64][]*command.DataRow{}
	for _, k := range slices.Sorted(maps.Keys(d.rows)) {
		r := d.rows[k]
		if !r.written {
			continue
		}
		row := &command.DataRow{Key: []byte(k), Value: r.value, Deleted: r.deleted}
		if l := d.loanOf(row.Key); l != nil {
			theirs[l.Id] = append(theirs[l.Id], row)
		} else {
			writeRow(tx, row)
		}
	}
	for _, l := range c.Loans {
		if rows := theirs[l.Id]; len(rows) > 0 {
			decision := &command.DataSettle{Id: l.Id, Lender: l.Lender, Rows: rows}
			decision.SnapshotRevision, _ = listHead(tx)
			tx.Set(decidedKey(l.Id), encode(decision))
			res.Decided = append(res.Decided, l.Id)
		}
	}
	for _, e := range d.events {
		tx.Emit(e)
	}
	return res, nil
}

// recalled tells that the rows which c has borrowed may have changed.
func (o *operation) recalled(c *command.DataCommand) bool {
	return len(c.Loans) > 0 && c.Round != o.share.Round
}

func writeRow(tx storage.Tx, r *command.DataRow) {
	if r.Deleted {
		tx.Delete(r.Key)
	} else {
		tx.Set(r.Key, r.Value)
	}
}

// try runs c on a draft. Rows are read in many places, none of which can go on without: so a lack ends the run by a panic, which goes no further than here.
func (o *operation) try(c *command.DataCommand) (res *command.DataResult, lack *Lack, err error) {
	d := &draft{Tx: o.tx, share: o.share, loans: c.Loans, lent: map[file.Ino]*command.DataLoan{}, rows: map[string]draftRow{}}
	for _, l := range c.Loans {
		for _, ino := range l.Inos {
			d.lent[file.Ino(ino)] = l
		}
		for _, r := range l.Rows {
			d.rows[string(r.Key)] = draftRow{value: r.Value}
		}
	}
	o.tx, o.draft, d.delegations = d, d, o.delegations
	defer func() {
		if r := recover(); r != nil {
			var ok bool
			if lack, ok = r.(*Lack); !ok {
				panic(r)
			}
		}
	}()
	res, err = o.whole(c)
	return res, nil, err
}

// loanOf gives the loan that a key comes under; nil if it is the group's own.
func (d *draft) loanOf(k []byte) *command.DataLoan {
	ino, ok := ownerOf(k)
	if !ok {
		return nil
	}
	l := d.lent[ino]
	if l == nil && !d.share.Free(ino) {
		panic(&Lack{Ino: ino, Here: d.share.Owns(ino)})
	}
	return l
}

// fresh gives the number for a new inode in a slot that the group does not serve.
func (d *draft) fresh(slot uint16) file.Ino {
	for _, l := range d.loans {
		if l.Fresh && file.Ino(l.Inos[0]).Slot() == slot && !slices.Contains(d.numbered, l.Id) {
			d.numbered = append(d.numbered, l.Id)
			return file.Ino(l.Inos[0])
		}
	}
	panic(&Lack{Ino: file.FirstIno(slot), Fresh: true, Here: d.share.Has(slot)})
}

func (d *draft) Get(k []byte) ([]byte, bool) {
	l := d.loanOf(k)
	if r, ok := d.rows[string(k)]; ok {
		return bytes.Clone(r.value), !r.deleted
	}
	if l == nil {
		if k[prefixBytes-1] == kindInode && d.delegations.Of(d.Tx, inoIn(k)) != nil {
			panic(&Lack{Ino: inoIn(k), Delegated: true})
		}
		return d.Tx.Get(k)
	}
	if name := k[prefixBytes+8:]; k[prefixBytes-1] == kindDentry && !l.Fresh && !slices.ContainsFunc(l.Names, func(n []byte) bool { return bytes.Equal(n, name) }) {
		panic(&Lack{Ino: inoIn(k), Name: bytes.Clone(name)})
	}
	return nil, false
}

// Scan is of one inode's rows, or of rows of no inode. Of a borrowed inode it gives only what [lentRows] does.
func (d *draft) Scan(s storage.Span) iter.Seq2[[]byte, []byte] {
	borrowed := d.loanOf(s.Start) != nil
	return func(yield func(k, v []byte) bool) {
		var keys []string
		for k := range d.rows {
			if k >= string(s.Start) && (s.End == nil || k < string(s.End)) {
				keys = append(keys, k)
			}
		}
		if slices.Sort(keys); s.Reverse {
			slices.Reverse(keys)
		}
		next := func() bool {
			k, r := keys[0], d.rows[keys[0]]
			keys = keys[1:]
			return r.deleted || yield([]byte(k), r.value)
		}
		if !borrowed {
			for k, v := range d.Tx.Scan(s) {
				for len(keys) > 0 && keys[0] != string(k) && (keys[0] < string(k)) != s.Reverse {
					if !next() {
						return
					}
				}
				if _, hidden := d.rows[string(k)]; !hidden && !yield(k, v) {
					return
				}
			}
		}
		for len(keys) > 0 && next() {
		}
	}
}

func (d *draft) Set(k, v []byte) {
	d.loanOf(k)
	d.rows[string(k)] = draftRow{value: v, written: true}
}

func (d *draft) Delete(k []byte) {
	d.loanOf(k)
	d.rows[string(k)] = draftRow{written: true, deleted: true}
}

func (d *draft) Emit(e any) { d.events = append(d.events, e) }
