package listing

import "slices"

// maxPositions is how many offsets an open directory remembers exactly. It is a multiple of 2*dirPage.
const maxPositions = 1 << 18

// positions are the offsets that an open directory has given out, which is what telldir(3) returns. An offset stands
// for the name of the entry that comes next, so it keeps its meaning whatever else is created or removed. Offsets are
// handed out in sequence from firstOff. Beyond maxPositions, only one in dirPage of the oldest is kept.
type positions struct {
	sparse []string          // sparse[i] is the name at offset firstOff + i*dirPage
	names  []string          // the names at the offsets that follow those
	index  map[string]uint64 // the reverse of names; nil until a listing departs from their order
}

// base is the offset of names[0].
func (p *positions) base() uint64 { return firstOff + uint64(len(p.sparse))*dirPage }

// offset gives the offset that stands for name. guess is the offset that it has if the listing goes on in sequence.
func (p *positions) offset(name string, guess uint64) uint64 {
	base := p.base()
	end := base + uint64(len(p.names))
	if guess >= base && guess < end && p.names[guess-base] == name {
		return guess
	}
	if guess != end && p.index == nil {
		p.index = make(map[string]uint64, len(p.names))
		for i, known := range p.names {
			p.index[known] = base + uint64(i)
		}
	}
	if off, known := p.index[name]; known {
		return off
	}
	if p.index != nil {
		p.index[name] = end
	}
	p.names = append(p.names, name)
	if len(p.names) > maxPositions {
		p.thin()
	}
	return end
}

// thin forgets most of the older half of the names.
func (p *positions) thin() {
	for i := 0; i < maxPositions/2; i += dirPage {
		p.sparse = append(p.sparse, p.names[i])
	}
	p.names, p.index = slices.Delete(p.names, 0, maxPositions/2), nil
}

// nearest gives the greatest remembered offset up to off, which is at least firstOff, and the name that it stands for.
func (p *positions) nearest(off uint64) (name string, at uint64) {
	base := p.base()
	switch {
	case off < base:
		i := (off - firstOff) / dirPage
		return p.sparse[i], firstOff + i*dirPage
	case len(p.names) == 0:
		return "", firstOff
	}
	i := min(off-base, uint64(len(p.names)-1))
	return p.names[i], base + i
}
