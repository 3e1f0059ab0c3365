package queue

// Each message passes these several times. With a map and container/heap they took a fifth of the time of a take of 500.

// A flightTable finds flights by their places, which mostly come in order. The zero one is empty.
type flightTable struct {
	total int
	count []int           // by partition
	pages map[place]*page // by their first places
	last  *page           // that was used; may be nil
}

const pageFlights = 16

type page struct {
	first   place
	flights [pageFlights]*flight
	count   int
}

// pageOf gives the page of a place, or nil, and where that begins.
func (t *flightTable) pageOf(at place) (*page, place) {
	at.offset -= at.offset % pageFlights
	if t.last == nil || t.last.first != at {
		t.last = t.pages[at]
	}
	return t.last, at
}

// find gives nil if there is none.
func (t *flightTable) find(at place) *flight {
	if p, _ := t.pageOf(at); p != nil {
		return p.flights[at.offset%pageFlights]
	}
	return nil
}

// add takes a flight whose place is free.
func (t *flightTable) add(f *flight) {
	p, first := t.pageOf(place{f.partition, f.Offset})
	if p == nil {
		if t.pages == nil {
			t.pages = map[place]*page{}
		}
		p = &page{first: first}
		t.pages[first] = p
	}
	for len(t.count) <= int(f.partition) {
		t.count = append(t.count, 0)
	}
	p.flights[f.Offset%pageFlights] = f
	p.count, t.total, t.count[f.partition] = p.count+1, t.total+1, t.count[f.partition]+1
}

func (t *flightTable) remove(f *flight) {
	p, first := t.pageOf(place{f.partition, f.Offset})
	p.flights[f.Offset%pageFlights] = nil
	p.count, t.total, t.count[f.partition] = p.count-1, t.total-1, t.count[f.partition]-1
	if p.count == 0 {
		delete(t.pages, first)
		t.last = nil
	}
}

// in is how many a partition has.
func (t *flightTable) in(partition uint32) int {
	if int(partition) < len(t.count) {
		return t.count[partition]
	}
	return 0
}

// all yields the flights in no order.
func (t *flightTable) all(yield func(*flight) bool) {
	for _, p := range t.pages {
		for _, f := range p.flights {
			if f != nil && !yield(f) {
				return
			}
		}
	}
}

// A flightHeap is a binary heap with the least rank on top; its flights know where they are.
type flightHeap struct{ all []ranked }

type ranked struct {
	rank int64
	*flight
}

func (h *flightHeap) Len() int { return len(h.all) }

func (h *flightHeap) top() *flight {
	if len(h.all) == 0 {
		return nil
	}
	return h.all[0].flight
}

func (h *flightHeap) push(f *flight, rank int64) {
	f.in, h.all = h, append(h.all, ranked{})
	h.settle(len(h.all)-1, ranked{rank, f})
}

func (h *flightHeap) remove(f *flight) {
	end := len(h.all) - 1
	last := h.all[end]
	f.in, h.all[end], h.all = nil, ranked{}, h.all[:end]
	if f.index < end {
		h.settle(f.index, last)
	}
}

// settle puts r where it belongs, above or below the vacant index i.
func (h *flightHeap) settle(i int, r ranked) {
	for ; i > 0 && r.rank < h.all[(i-1)/2].rank; i = (i - 1) / 2 {
		h.put(i, h.all[(i-1)/2])
	}
	for child := 2*i + 1; child < len(h.all); i, child = child, 2*child+1 {
		if child+1 < len(h.all) && h.all[child+1].rank < h.all[child].rank {
			child++
		}
		if r.rank <= h.all[child].rank {
			break
		}
		h.put(i, h.all[child])
	}
	h.put(i, r)
}

func (h *flightHeap) put(i int, r ranked) { h.all[i], r.index = r, i }
