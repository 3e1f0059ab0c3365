package twins

import "bytes"

// A Page is what the next daemon gets of one page: its twin without the last zeros, or a checksum.
type Page struct {
	Off  int64
	Twin []byte
	Sum  uint64
}

// Save lists the pages. It counts room down for each twin, and gives checksums once that is 0.
func (s *Set) Save(room *int) (pages []Page) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for first, run := range s.sums {
		for i, sum := range run.sums {
			if off := first + int64(i)*pageBytes; sum != 0 && s.pages[off] == nil {
				pages = append(pages, Page{Off: off, Sum: sum})
			}
		}
	}
	for off, tw := range s.pages {
		if *room > 0 {
			*room--
			pages = append(pages, Page{Off: off, Twin: bytes.Clone(bytes.TrimRight(tw.data, "\x00"))})
		} else {
			pages = append(pages, Page{Off: off, Sum: sumOf(tw.data)})
		}
	}
	return pages
}

// Restore takes in a page that an earlier daemon has saved.
func (s *Set) Restore(p Page) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.Sum != 0 {
		s.setSumLocked(p.Off, p.Sum)
	} else if tw := s.twinLocked(p.Off, true); tw != nil {
		copy(tw.data, p.Twin)
	} else {
		s.setSumLocked(p.Off, sumOf(p.Twin))
	}
}
