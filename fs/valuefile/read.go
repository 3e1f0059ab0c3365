package valuefile

import (
	"bytes"
	"context"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A position is where a descriptor's reads have got to.
type position struct {
	first      int64       // the offset of the read that fetched the version
	start, end int64       // of the last read that gave bytes
	ends       int         // how many reads have found the end of the file since
	retriedAt  time.Time   // of the second of those
	checked    dc.Revision // the latest revision that is known to add nothing to what reads see
}

// follows tells a program that waits for more, as tail -f does, from a library that asks for the end a few times.
func (p position) follows() bool { return p.ends >= 2 && time.Since(p.retriedAt) > dc.ReplacePause }

// Read sees one version of the value, and what is appended to it. It goes on to the present version at offset 0, at the
// offset where it began with the last one, when it has got a lock, and when it keeps trying at the end of the file.
func (h *Handle) Read(ctx context.Context, dst []byte, off int64) (n int, err error) {
	h.mu.Lock()
	seen, loaded, at := h.seen, h.loaded, h.position
	h.mu.Unlock()
	size, seeks := int64(len(seen)), off < at.start || off > at.end
	switch {
	case off == 0 || !loaded || off == at.first && off < size:
		seen, err = h.load(ctx, off, len(dst))
	case off >= size || seeks && off+int64(len(dst)) > size:
		seen, err = h.extend(ctx, seen, at.checked, at.follows() || seeks && off > size)
	}
	if err != nil {
		return 0, err
	}
	n = copy(dst, seen[min(off, int64(len(seen))):])
	h.mu.Lock()
	defer h.mu.Unlock()
	if p := &h.position; n > 0 {
		p.start, p.end, p.ends = off, off+int64(n), 0
	} else if p.ends++; p.ends == 2 {
		p.retriedAt = time.Now()
	}
	return n, nil
}

// load fetches the version for a read of so many bytes.
func (h *Handle) load(ctx context.Context, off int64, asked int) ([]byte, error) {
	h.mu.Lock()
	stats, copies := h.stats, h.copies || int64(asked) == h.ownStat.Size // as sendfile(2) before Linux 6.5
	h.mu.Unlock()
	v, err := h.fetch(ctx, stats)
	if err != nil {
		return nil, err
	}
	h.mount.remember(h.key, v)
	chosen := sizedBy(stats, v, asked)
	if copies {
		chosen = h.toCopy(v)
	}
	if h.hides(v) {
		chosen.Data = nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.seen, h.loaded, h.position = chosen.Data, true, position{first: off, checked: chosen.Revision}
	h.stats, h.ownStat, h.copies = nil, Version{}, false
	return h.seen, nil
}

// extend returns the present value if it begins with seen, or with anyValue if it is longer. Otherwise it returns seen,
// also if the file is gone.
func (h *Handle) extend(ctx context.Context, seen []byte, checked dc.Revision, anyValue bool) ([]byte, error) {
	v, err := h.store.Get(client.WithWait(client.WithShortLease(ctx), false), false)
	if err == nil && (v.Size <= int64(len(seen)) || v.Revision == checked && !anyValue) {
		return seen, nil
	}
	if err == nil {
		v, err = h.fetch(ctx, nil)
	}
	if err != nil && dc.KindOf(err) == dc.Denied {
		return seen, nil
	} else if err != nil {
		return seen, unlessRemoved(err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.position.checked = v.Revision; !h.hides(v) && (anyValue || bytes.HasPrefix(v.Data, seen)) {
		h.seen = v.Data
	}
	return h.seen, nil
}

// Content implements synth.WholeReader.
func (h *Handle) Content(ctx context.Context) ([]byte, error) {
	h.mu.Lock()
	seen, loaded, stats := h.seen, h.loaded, h.stats
	h.copies = !loaded
	h.mu.Unlock()
	v, err := h.fetch(ctx, stats)
	switch {
	case err != nil || h.hides(v):
		return nil, err
	case loaded && !bytes.HasPrefix(v.Data, seen):
		return nil, dc.Invalid
	}
	return h.toCopy(v).Data, nil
}

// toCopy chooses the version for sendfile(2), and for the read that takes its place. A program that has just called
// fstat(2) may copy exactly that size, as Node's copyFile does.
func (h *Handle) toCopy(now Version) Version {
	h.mu.Lock()
	defer h.mu.Unlock()
	recent := time.Since(h.openedAt) < dc.OpTimeout
	if v := h.ownStat; v.hasData() && v.Size != now.Size && v.Perm == now.Perm && recent {
		return v
	}
	return now
}

// ForgetReads makes the next read fetch the value. It is called when the descriptor has got a lock.
func (h *Handle) ForgetReads() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.loaded, h.stats, h.ownStat = false, nil, Version{}
}

func (h *Handle) fetch(ctx context.Context, stats []Version) (Version, error) {
	writer := h
	if !h.holding.Load() {
		caller := callerOf(ctx)
		if writer = writerOf(h.mount.handles(h.key), caller, nil); writer != nil && !singleThreaded(caller) {
			writer = nil // goroutines and thread pools use one thread for readers and writers
		}
	}
	if writer != nil {
		if err := writer.commitTruncation(ctx); err != nil {
			return Version{}, err
		}
	}
	ctx = client.WithWait(client.WithShortLease(ctx), writer == nil)
	if n := len(stats); n > 0 && stats[n-1].Size > dc.SmallValueBytes { // do not fetch a large value twice
		if v, err := h.store.Get(ctx, false); err != nil || v.Revision == stats[n-1].Revision {
			return stats[n-1], err
		}
	}
	return h.store.Get(ctx, true)
}

// sizedBy chooses the version for a first read. A program that asks for exactly the size that fstat(2) has just shown
// it, as Node's readFile does in pieces of 512 KiB, will not read further, and would get a part of a longer value.
func sizedBy(stats []Version, now Version, asked int) Version {
	for _, v := range slices.Backward(stats) {
		if int64(asked) == v.Size || asked == 512*dc.KiB && v.Size > 512*dc.KiB {
			if now.Size > v.Size && now.Perm == v.Perm { // the reader was checked against now only
				return v
			}
			break
		}
	}
	return now
}
