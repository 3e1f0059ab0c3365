package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/erasure"
)

// decodeLeast is how long a piece is waited for at least. It is above hedgeLeast, since decoding takes K reads.
const decodeLeast = 100 * time.Millisecond

// A stripeReading is a reading from the pieces of one code (docs/design/erasure.md#reading).
type stripeReading struct {
	*reading
	erasure.Stripe
	holders []file.Holder // that have not failed, best first
}

// A pieceAnswer is what one holder has given.
type pieceAnswer struct {
	holder        file.Holder
	part, trailer []byte
	err           error
}

// ReadPieces is [Data.ReadCopy] from an offset on, for a worker whose permission the caller has checked.
func (d *Data) ReadPieces(
	ctx context.Context, id file.BlockID, entries []dc.NodeID, off int64, dst []byte,
) (int, error) {
	return d.readOneOf(dc.WithPrincipal(ctx, dc.System(d.c.Node())), 0, id, entries, off, dst)
}

// BuildPiece returns a whole, verified piece. It copies the piece if one of the entries has it, and otherwise decodes
// it from the first K of them that are intact.
func (d *Data) BuildPiece(ctx context.Context, record file.BlockID, entries []dc.NodeID) ([]byte, error) {
	r := &reading{d: d, id: record.Whole(), kind: dc.NotFound}
	defer func() { d.suspectCopies(r.bad) }()
	code, index := record.Piece()
	for _, s := range r.stripes(entries) {
		if s.Code != code {
			continue
		}
		if h, ok := s.holderOf(index); ok {
			a := s.readVerified(ctx, h, 0, s.PayloadBytes())
			if a.err == nil {
				return append(a.part, a.trailer...), nil
			}
			s.giveUp(ctx, a)
		}
		parts, trailer, err := s.gather(ctx, 0, s.PayloadBytes())
		if err != nil {
			return nil, err
		}
		payload, err := s.Decode(index, 0, parts, trailer)
		return append(payload, trailer...), err
	}
	return nil, dc.Errorf(dc.Unavailable, "block.rebuild", record.String(), "the piece has not arrived intact")
}

// stripes groups the pieces among a block's entries. There are several only after two rows were merged.
func (r *reading) stripes(entries []dc.NodeID) (all []*stripeReading) {
	for _, e := range entries {
		h := file.HolderOf(e)
		if h.Code == 0 {
			continue
		}
		stripe := erasure.Stripe{Block: r.id, Bytes: h.BlockBytes, Code: h.Code}
		at := slices.IndexFunc(all, func(s *stripeReading) bool { return s.Stripe == stripe })
		if at < 0 {
			at, all = len(all), append(all, &stripeReading{reading: r, Stripe: stripe})
		}
		all[at].holders = append(all[at].holders, h)
	}
	return all
}

// readCoded reads from the pieces among a block's entries.
func (r *reading) readCoded(ctx context.Context, entries []dc.NodeID, off int64, dst []byte) (n int, err error) {
	for _, s := range r.stripes(entries) {
		if n, err = s.read(ctx, int(off), dst); err == nil || r.d.refused(err) {
			break
		}
	}
	if err == nil && r.degraded && r.ino != 0 {
		r.d.locateLater(ctx, r.ino, r.id)
	}
	return n, err
}

// locateLater asks in the background where a block is now. A reader that can decode meets no error, and would otherwise
// never hear that the piece has been rebuilt.
func (d *Data) locateLater(ctx context.Context, ino file.Ino, id file.BlockID) {
	if len(d.located.news([]file.BadCopy{{Block: id}})) == 0 {
		return
	}
	d.writes.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout)
		defer cancel()
		if now, err := d.locateIn(ctx, ino, id); err == nil && len(now) > 0 {
			d.moved.note(id, now)
		}
	})
}

// read fills dst with the block's bytes from off on, or as far as the block goes.
func (s *stripeReading) read(ctx context.Context, off int, dst []byte) (int, error) {
	if off < 0 {
		return 0, dc.Errorf(dc.Invalid, "block.read", s.id.String(), "the offset is negative")
	}
	dst = dst[:max(min(len(dst), s.Bytes-off), 0)]
	readData, size := s.readData, s.PayloadBytes()
	if s.d.cfg.Worker {
		readData = s.askMember
	} else if len(dst) == s.Bytes {
		return s.readWhole(ctx, dst)
	}
	for got := 0; got < len(dst); {
		index, at := (off+got)/size, (off+got)%size
		n := min(len(dst)-got, size-at, maxBlockRead)
		if err := readData(ctx, index, at, dst[got:got+n]); err != nil {
			return got, err
		}
		got += n
	}
	return len(dst), nil
}

// readWhole reads K pieces, however many of them are parity.
func (s *stripeReading) readWhole(ctx context.Context, dst []byte) (got int, _ error) {
	slices.SortFunc(s.holders, func(a, b file.Holder) int { return a.Index - b.Index })
	parts, trailer, err := s.gather(ctx, 0, s.PayloadBytes())
	for i := 0; err == nil && got < len(dst); i++ {
		part := parts[i]
		if part == nil {
			s.degraded = true
			part, err = s.Decode(i, 0, parts, trailer)
		}
		got += copy(dst[got:], part)
	}
	return got, err
}

// askMember is readData on a worker, which must not see parity: that tells of bytes which its user's file may not have.
func (s *stripeReading) askMember(ctx context.Context, index, at int, dst []byte) error {
	via := reading{d: s.d, ino: s.ino, id: s.id, kind: s.kind}
	for _, h := range s.holders {
		via.nodes, via.pieces = append(via.nodes, h.Node), append(via.pieces, uint64(h.Entry()))
	}
	if h, ok := s.holderOf(index); ok && !s.d.suspect.slow.has(h.Node) {
		via.first = h.Node
	}
	data, err := via.race(ctx, int64(index*s.PayloadBytes()+at), len(dst))
	s.kind, s.degraded = via.kind, s.degraded || via.first == 0 || len(via.errs) > 0
	if err == nil && copy(dst, data) < len(dst) {
		return s.tooShort()
	}
	return err
}

// readData fills dst from a data piece. It decodes the bytes if the piece's node fails, or is unusually slow.
func (s *stripeReading) readData(ctx context.Context, index, at int, dst []byte) error {
	if h, ok := s.holderOf(index); ok && s.readDirect(ctx, h, at, dst) {
		return nil
	}
	s.degraded = true
	const unit = file.ChecksumBytes
	from, to := at/unit*unit, min((at+len(dst)+unit-1)/unit*unit, s.PayloadBytes())
	parts, trailer, err := s.gather(ctx, from, to)
	if err != nil {
		return err
	}
	part, err := s.Decode(index, from, parts, trailer)
	if err == nil {
		copy(dst, part[at-from:])
	}
	return err
}

// holderOf finds a holder of a piece that is worth asking.
func (s *stripeReading) holderOf(index int) (file.Holder, bool) {
	for _, h := range s.holders {
		if h.Index == index && s.rank(h) != rankSuspect {
			return h, true
		}
	}
	return file.Holder{}, false
}

func (s *stripeReading) rank(h file.Holder) int {
	if s.d.suspect.overdue.has(h.Node) {
		return rankSuspect
	}
	return s.d.rank(h.Node)
}

// readDirect tells whether a holder has filled dst in time.
func (s *stripeReading) readDirect(ctx context.Context, h file.Holder, at int, dst []byte) bool {
	d := s.d
	if d.rank(h.Node) == rankSelf {
		err := s.readOwn(h, at, dst)
		if err != nil {
			s.giveUp(ctx, pieceAnswer{holder: h, err: err})
		}
		return err == nil
	}
	answer, usual, began, bytes := make(chan pieceAnswer, 1), d.hedges.begin(len(dst)), time.Now(), len(dst)
	// The read outlasts this call, to find out whether the node is slow or silent.
	d.writes.Go(func() {
		part, err := s.readRecord(context.WithoutCancel(ctx), h, at, bytes)
		if err == nil {
			usual.add(time.Since(began))
			d.suspect.overdue.clear(h.Node)
		} else if time.Since(began) >= readTimeout {
			d.suspect.add(h.Node)
		}
		answer <- pieceAnswer{holder: h, part: part, err: err}
	})
	for wait := usual.late(decodeLeast, hedgeMost); ; wait = hedgeEvery {
		select {
		case a := <-answer:
			if a.err != nil {
				s.giveUp(ctx, a)
			}
			return a.err == nil && copy(dst, a.part) == bytes
		case <-time.After(wait):
			if d.hedges.afford() {
				d.suspect.overdue.set(h.Node, readTimeout)
				return false
			}
		case <-ctx.Done():
			return false
		}
	}
}

// gather reads and verifies [from, to) of K different pieces, and returns those by index. It asks another holder
// whenever one fails, or when the answers take unusually long.
func (s *stripeReading) gather(ctx context.Context, from, to int) (parts [][]byte, trailer []byte, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unasked := slices.Clone(s.holders)
	slices.SortStableFunc(unasked, func(a, b file.Holder) int { return s.rank(a) - s.rank(b) })
	answers, running, missing := make(chan pieceAnswer, len(unasked)), 0, s.Code.Data()
	ask := func() {
		h := unasked[0]
		unasked, running = unasked[1:], running+1
		s.d.writes.Go(func() { answers <- s.readVerified(ctx, h, from, to) })
	}
	parts = make([][]byte, s.Code.Pieces())
	late := time.After(s.d.hedges.begin(to-from).late(decodeLeast, hedgeMost))
	for missing > 0 {
		for running < missing && len(unasked) > 0 {
			ask()
		}
		if running < missing {
			return nil, nil, dc.Errorf(s.kind, "block.read", s.id.String(),
				"fewer than %d of its %d pieces could be read: %v",
				s.Code.Data(), s.Code.Pieces(), errors.Join(s.errs...))
		}
		select {
		case a := <-answers:
			running--
			if a.err != nil {
				s.giveUp(ctx, a)
			} else if parts[a.holder.Index] == nil {
				parts[a.holder.Index], trailer, missing = a.part, a.trailer, missing-1
			}
		case <-late:
			late = time.After(hedgeEvery)
			if len(unasked) > 0 && s.d.hedges.afford() {
				ask()
			}
		case <-ctx.Done():
			return nil, nil, dc.Wrap(ctx.Err(), "block.read", s.id.String())
		}
	}
	return parts, trailer, nil
}

// readVerified reads [from, to) of a piece, and checks that against its trailer. It changes nothing in s.
func (s *stripeReading) readVerified(ctx context.Context, h file.Holder, from, to int) pieceAnswer {
	a := pieceAnswer{holder: h}
	if to < s.PayloadBytes() {
		if a.part, a.err = s.readRecord(ctx, h, from, to-from); a.err == nil {
			a.trailer, a.err = s.readRecord(ctx, h, s.PayloadBytes(), s.TrailerBytes())
		}
	} else if a.part, a.err = s.readRecord(ctx, h, from, to-from+s.TrailerBytes()); a.err == nil {
		a.part, a.trailer = a.part[:to-from], a.part[to-from:]
	}
	if a.err == nil {
		a.err = s.Verify(h.Index, from, a.part, a.trailer)
	}
	return a
}

// readRecord reads exactly so many bytes of a piece. It changes nothing in s.
func (s *stripeReading) readRecord(ctx context.Context, h file.Holder, at, bytes int) ([]byte, error) {
	if s.d.rank(h.Node) == rankSelf {
		data := make([]byte, bytes)
		return data, s.readOwn(h, at, data)
	}
	data, err := s.d.readPart(ctx, h.Node, 0, h.Record(s.id), nil, int64(at), bytes)
	if err == nil && len(data) != bytes {
		return nil, s.tooShort()
	}
	return data, err
}

func (s *stripeReading) readOwn(h file.Holder, at int, dst []byte) error {
	n, err := s.d.cfg.Store.Read(h.Record(s.id), int64(at), dst)
	if err == nil && n < len(dst) {
		return s.tooShort()
	}
	return err
}

func (s *stripeReading) tooShort() error {
	return dc.Errorf(dc.Corrupt, "block.read", s.id.String(), "a piece is too short")
}

// giveUp takes in that a holder has failed.
func (s *stripeReading) giveUp(ctx context.Context, a pieceAnswer) {
	s.holders = slices.DeleteFunc(s.holders, func(h file.Holder) bool { return h == a.holder })
	s.noteFailure(ctx, file.BadCopy{Block: a.holder.Record(s.id), Node: a.holder.Node}, a.err)
}
