package block

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Size tells how long a block is, without reading it; false if it is not here.
func (s *Store) Size(id file.BlockID) (int, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, ok := s.index.get(id)
	return int(p.bytes), ok
}

// Verify reads a whole block. It gives the errors of [Store.Read].
func (s *Store) Verify(id file.BlockID) error {
	size, ok := s.Size(id)
	if !ok {
		return dc.Errorf(dc.NotFound, "block.verify", id.String(), "node %s does not hold the block", s.cfg.Node)
	}
	buf := Borrow(size)
	defer GiveBack(buf)
	_, err := s.Read(id, 0, *buf)
	return err
}

// Replace stores data under id as [Store.Put] does, in the place of a record that is there already, if one is: that one is damaged.
func (s *Store) Replace(id file.BlockID, ino file.Ino, data []byte) error {
	return s.PutBlock(file.BlockPut{Block: id, Ino: ino, Data: data, Replace: true})
}

// exchange puts a new record into the index where an old one is.
func (s *Store) exchange(h *header, seg *segment) error {
	s.mu.Lock()
	seg.dirty = true
	seg.blocks++
	old, had := s.index.get(h.id)
	var oldSeg *segment
	if had {
		oldSeg = s.dropLocked(h.id, old)
	}
	empty := had && s.retireLocked(oldSeg)
	s.changeLocked(entry{h.id, h.place()})
	s.written.Add(1)
	s.mu.Unlock()
	if !had {
		return nil
	}
	if err := s.Sync(); err != nil { // the new record must be safe before the old one goes
		return err
	}
	if err := s.erase(oldSeg, old, empty); err != nil {
		return dc.Errorf(diskKind(err), "block.replace", h.id.String(), "%w", err)
	}
	return nil
}
