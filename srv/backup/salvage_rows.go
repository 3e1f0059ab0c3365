package backup

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"missingos/srv/cut"
	"missingos/srv/dc"
)

// SalvageRows is [Backup.Rows] that calls gap in place of rows that are damaged, and goes on if that returns nil. Its
// argument names the object. An earlier version of a lost row is never passed to fn, nor is a row that was deleted.
func (b *Backup) SalvageRows(
	ctx context.Context, group dc.GroupID, fn func(cut.Row) error, gap func(damage error) error,
) error {
	i := slices.IndexFunc(b.Groups, func(g Group) bool { return g.ID == group })
	if i < 0 {
		return dc.Errorf(dc.NotFound, "", b.repo.path(manifestPrefix+b.ID), "has no group %d", uint64(group))
	}
	g := b.Groups[i]
	spare, err := b.spareRows(g)
	if err != nil {
		return err
	}
	join, afterGap := joinPieces(fn), false
	return b.scanLeniently(ctx, g.Rows, b.key, spare, func(row cut.Row) error {
		if afterGap && g.Kind == dc.KindKV && (row.Meta == metaPiece || isPack(row)) { // it may lack its beginning
			afterGap = row.Meta == metaPiece
			return nil
		}
		afterGap = false
		return join(row)
	}, func(damage error) error {
		join, afterGap = joinPieces(fn), true
		return gap(damage)
	})
}

// A slot is a position in a sequence of rows.
type slot struct {
	entry
	damage error // why its row is lost; nil if it is not
	known  bool  // the fingerprint is
}

// scanLeniently is [Repository.scan] that calls gap once for each run of lost rows.
func (b *Backup) scanLeniently(
	ctx context.Context, rows Rows, key []byte, spare map[fingerprint]cut.Row,
	fn func(cut.Row) error, gap func(damage error) error,
) error {
	var top *lenientLayer
	for i, l := range rows.Layers {
		top = &lenientLayer{
			below: top, hasher: newHasher(key), top: i == len(rows.Layers)-1,
			edits: lenientReader{backup: b, objects: l.Edits, precious: i > 0},
			rows:  lenientReader{backup: b, objects: l.Rows},
		}
	}
	sum, summed, inGap := newSummary(), rows.Sum != "", false
	var s slot
	for {
		err := top.next(ctx, &s)
		if err == io.EOF {
			break
		} else if err != nil && err != errUncounted {
			return err
		}
		last := err != nil
		if s.damage != nil && s.known {
			if row, ok := spare[s.fingerprint]; ok {
				s.row, s.damage = row, nil
			}
		}
		sum.add(s.fingerprint, 0)
		if err = nil; s.damage == nil {
			err = fn(s.row)
		} else if !inGap {
			err = gap(s.damage)
		}
		if err != nil || last {
			return err
		}
		summed, inGap = summed && s.known, s.damage != nil
	}
	if summed && rows.Sum != sum.rows(nil).Sum {
		return b.repo.inconsistent(rows)
	}
	return nil
}

// errUncounted comes with a lost slot that stands for all further rows of a layer, whose number is unknown. The layers
// above address rows by position, so they can copy nothing more.
var errUncounted = errors.New("an unknown number of rows is lost")

// A lenientLayer is a layerReader that keeps the positions of lost rows.
//
// The edits have the fingerprint of each inserted row. After lost frames of rows, the inserts are therefore lost until
// one has the fingerprint of the next row that can be read. After lost edits, the lowest layer goes by its rows, since
// it only inserts. Any other no longer knows which rows below it were deleted, and uses none of them.
type lenientLayer struct {
	below       *lenientLayer
	top         bool
	edits, rows lenientReader
	hasher      *hasher

	op, left uint64 // of the current edit
	ended    bool   // there are no more edits

	ahead    entry // the next row that can be read
	hasAhead bool
	gapAhead bool // rows before it may be lost, and no slot has said so
}

func (l *lenientLayer) next(ctx context.Context, s *slot) error {
	if l == nil {
		return io.EOF
	}
	for l.edits.damage == nil {
		switch err := l.nextEdit(ctx); {
		case err == io.EOF:
			return l.below.next(ctx, s)
		case err == errLost:
			l.gapAhead = l.below != nil || l.rows.damage != nil
			continue
		case err != nil:
			return err
		}
		if l.left--; l.op == opInsert {
			return l.nextInserted(ctx, s)
		}
		err := l.below.next(ctx, s)
		if err == io.EOF {
			return l.edits.malformed(errMalformed)
		} else if err != nil && err != errUncounted {
			return err
		} else if l.op == opCopy {
			return nil
		}
	}
	return l.nextWithoutEdits(ctx, s)
}

// nextEdit makes left positive, or returns io.EOF or errLost.
func (l *lenientLayer) nextEdit(ctx context.Context) (err error) {
	if l.left > 0 {
		return nil
	} else if l.ended {
		return io.EOF
	}
	if err := l.edits.fill(ctx); err != nil {
		l.ended = err == io.EOF
		return err
	}
	if l.op, l.left, l.edits.rest, err = takeEdit(l.edits.rest); err != nil {
		return l.edits.malformed(err)
	}
	return nil
}

// takeEdit reads an edit without its fingerprints, which rest begins with.
func takeEdit(content []byte) (op, count uint64, rest []byte, _ error) {
	edit, n := binary.Uvarint(content)
	op, count = edit&(1<<opBits-1), edit>>opBits
	if n <= 0 || count == 0 || op > opInsert || op == opInsert && count > uint64(len(content)-n)/fingerprintBytes {
		return 0, 0, nil, errMalformed
	}
	return op, count, content[n:], nil
}

func (l *lenientLayer) nextInserted(ctx context.Context, s *slot) error {
	*s = slot{entry: entry{fingerprint: fingerprint(l.edits.rest)}, known: true}
	l.edits.rest = l.edits.rest[fingerprintBytes:]
	switch err := l.readAhead(ctx); {
	case err != nil:
		return err
	case l.hasAhead && l.ahead.fingerprint == s.fingerprint:
		s.row, l.hasAhead = l.ahead.row, false
	case l.rows.damage == nil:
		return l.edits.malformed(errChecksum)
	default:
		s.damage = l.rows.damage
	}
	return nil
}

// readAhead sets hasAhead, unless no row is left.
func (l *lenientLayer) readAhead(ctx context.Context) error {
	for !l.hasAhead {
		switch err := l.rows.fill(ctx); {
		case err == errLost:
			l.gapAhead = true
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		default:
			if l.ahead.row, l.rows.rest, err = cut.TakeRow(l.rows.rest); err != nil {
				return l.rows.malformed(errMalformed)
			}
			l.ahead.fingerprint, l.hasAhead = l.hasher.of(l.ahead.row), true
		}
	}
	return nil
}

func (l *lenientLayer) nextWithoutEdits(ctx context.Context, s *slot) error {
	if l.top || !l.gapAhead {
		if err := l.readAhead(ctx); err != nil {
			return err
		}
	}
	switch {
	case l.gapAhead:
		*s = slot{damage: cmp.Or(l.edits.damage, l.rows.damage)}
		if !l.top {
			return errUncounted
		}
		l.gapAhead = false
	case l.hasAhead:
		*s, l.hasAhead, l.gapAhead = slot{entry: l.ahead, known: true}, false, l.below != nil
	default:
		return io.EOF
	}
	return nil
}
