package extract

import (
	"bytes"
	"context"
	"sync"

	"missingos/srv/dc/file"
	"missingos/srv/dc/restorepb"
)

// endOfIndex, as a size, stands for an id above all others.
const endOfIndex = -1

// wantedBlocks follows the absent blocks while the backup's index is read. Both are in the order of the ids.
type wantedBlocks struct {
	walk    walk
	rest    []*restorepb.Block // of the walk's page
	lacking int                // absent blocks that the index does not have

	// mu is for take, which is called from another goroutine than includes.
	mu       sync.Mutex
	included []*restorepb.Block
}

// includes tells whether the next block of the index is absent.
func (w *wantedBlocks) includes(ctx context.Context, id file.BlockID, size int) (bool, error) {
	for raw := id.Bytes(); ; {
		if len(w.rest) == 0 {
			if w.walk.ended() {
				return false, nil
			}
			if err := w.walk.next(ctx); err != nil {
				return false, err
			}
			w.rest = w.walk.page.Absent
			continue
		}
		b := w.rest[0]
		order := bytes.Compare(b.Id, raw)
		if order > 0 && size != endOfIndex {
			return false, nil
		}
		if w.rest = w.rest[1:]; order != 0 || int(b.Size) != size {
			w.lacking++
			continue
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.included = append(w.included, b)
		return true, nil
	}
}

// take returns a block that was included, and forgets it and those before it, which were in damaged frames.
func (w *wantedBlocks) take(id file.BlockID) *restorepb.Block {
	w.mu.Lock()
	defer w.mu.Unlock()
	for raw := id.Bytes(); ; {
		b := w.included[0]
		if w.included = w.included[1:]; bytes.Equal(b.Id, raw) {
			return b
		}
	}
}
