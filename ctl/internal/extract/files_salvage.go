package extract

import (
	"cmp"
	"slices"
)

// SalvageAdvice is for a user whose files are left out because of damage.
const SalvageAdvice = "--salvage restores damaged files too, with holes"

// A Salvaged file was restored with holes in place of what the backup has lost.
type Salvaged struct {
	Path    string  `json:"path"`
	Missing []Range `json:"missing"`       // in order
	Disk    bool    `json:"disk,omitzero"` // it is the image of one
}

// A Range is some bytes of a file.
type Range struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

func (r Range) end() int64 { return r.Offset + r.Length }

func (c *content) miss(p piece) {
	c.missing = append(c.missing, Range{p.Off, int64(p.Len)})
	c.bytes -= int64(p.Len)
}

// noteSalvaged reports what a finished file is missing.
func (w *writer) noteSalvaged(in *inode) {
	if len(in.missing) == 0 {
		return
	}
	slices.SortFunc(in.missing, func(a, b Range) int { return cmp.Compare(a.Offset, b.Offset) })
	joined := in.missing[:1]
	for _, r := range in.missing[1:] {
		if last := &joined[len(joined)-1]; last.end() == r.Offset {
			last.Length += r.Length
		} else {
			joined = append(joined, r)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range in.names {
		w.salvaged = append(w.salvaged, Salvaged{w.shownPath(name), joined, in.Disk != nil})
	}
}
