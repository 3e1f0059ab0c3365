package blockcache

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	defaultShare = 10 // of the filesystem's bytes
	spareShare   = 16 // of its bytes stay free above the reserve
	inodeShare   = 4  // of its inodes stay free
	// workBytes stay free as well, since mapped pages are copied only with so much free, and images should go last.
	workBytes = 4 * dc.GiB

	// Eviction lists buckets until it has sampleFiles, and then deletes one in victimShare of those.
	sampleFiles = 1024
	victimShare = 16
	agingBits   = 2 // a block ages 1, 2, 4 or 8 times as fast as the clock

	putOverheadBytes = 4 * tableBytes // the table, partial pages and the filesystem's own records
)

// A writer is the goroutine that fills the cache and keeps it within its bounds.
type writer struct {
	*Cache
	victims []entry // the next to be evicted first
	next    int     // the bucket that is sampled next
	warned  bool
}

func (w *writer) run(ctx context.Context) {
	w.count(ctx)
	w.makeRoom(ctx, 0)
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-w.wake:
			w.noticeDeletions(ctx)
			w.makeRoom(ctx, 0)
		case p := <-w.puts:
			if p.data == nil {
				return
			}
			size := int64(len(p.data))
			if !w.store(ctx, p) {
				w.dropped.Add(size)
			}
			if size == pooledBytes {
				buffers.Put((*[pooledBytes]byte)(p.data))
			}
			w.pending.Add(-size)
		}
	}
}

// count finds out what the cache holds. That can take minutes, in which it still gives up space.
func (w *writer) count(ctx context.Context) {
	w.reclaimable.Store(w.sharesDisk())
	for i := 0; i < bucketCount && ctx.Err() == nil; i++ {
		w.yield(ctx)
		w.buckets[i].recount()
	}
}

// noticeDeletions counts again if an operator has emptied the directory.
func (w *writer) noticeDeletions(ctx context.Context) {
	first := rand.IntN(bucketCount)
	for i := range bucketCount {
		b := &w.buckets[(first+i)%bucketCount]
		b.mu.Lock()
		used := b.files > 0
		b.mu.Unlock()
		if used {
			if unix.Access(b.dir, unix.F_OK) != nil {
				w.count(ctx)
			}
			return
		}
	}
}

func (w *writer) store(ctx context.Context, p put) bool {
	if !w.makeRoom(ctx, int64(len(p.data))+putOverheadBytes) {
		return false
	}
	name := p.id.String()
	err := w.bucketOf(name).write(name, p)
	if errors.Is(err, os.ErrNotExist) && os.Mkdir(w.dir, 0o700) == nil {
		w.madeHere.Store(true)
		w.count(ctx)
		err = w.bucketOf(name).write(name, p)
	}
	return w.succeeded(err)
}

func (w *writer) succeeded(err error) bool {
	if err == nil {
		return true
	}
	w.failures.Add(1)
	if !w.warned {
		w.warned = true
		w.cfg.Log.Warn("cannot change the cache of blocks; dc_cache_errors_total counts further errors", "err", err)
	}
	return false
}

// A surplus is what the filesystem has free beyond what the cache must leave to others.
type surplus struct {
	bytes      int64
	fewInodes  bool
	spareBytes int64 // the part above the node's reserve of what must be left
}

// measure also sets the limit, whose default follows the size of the filesystem.
func (w *writer) measure() (s surplus) {
	var st unix.Statfs_t
	if unix.Statfs(w.dir, &st) != nil && unix.Statfs(filepath.Dir(w.dir), &st) != nil {
		return s
	}
	total := int64(st.Blocks) * st.Bsize
	w.limit.Store(max(0, cmp.Or(w.cfg.MaxBytes, total/defaultShare)))
	s.bytes, s.spareBytes = int64(st.Bavail)*st.Bsize, total/spareShare
	if w.sharesDisk() {
		s.bytes -= w.cfg.ReserveBytes
		if total > dc.ImageReserve {
			s.spareBytes += workBytes
		}
	}
	s.bytes -= s.spareBytes
	s.fewInodes = st.Ffree < st.Files/inodeShare
	return s
}

// yield deletes without choosing while the cache is off, or others have taken half of the spare space.
func (w *writer) yield(ctx context.Context) (s surplus) {
	enough := func() bool {
		s = w.measure()
		return ctx.Err() != nil || w.cfg.MaxBytes >= 0 && s.bytes >= -s.spareBytes/2
	}
	if !enough() {
		w.deleteUntil(enough)
	}
	return s
}

// makeRoom evicts until a file can grow by so many bytes, and tells whether it can.
func (w *writer) makeRoom(ctx context.Context, bytes int64) bool {
	for ctx.Err() == nil {
		s, limit := w.yield(ctx), w.limit.Load()
		if s.bytes >= bytes && !s.fewInodes && w.bytes.Load()+bytes <= limit && w.files.Load() < maxFiles {
			return true
		}
		if bytes > limit || w.files.Load() == 0 {
			break
		}
		if len(w.victims) == 0 {
			w.sample()
			if len(w.victims) == 0 && w.files.Load() > 0 { // they cannot be listed
				w.reclaimable.Store(false)
				break
			}
			continue // the sample has corrected the counts
		}
		victim := w.victims[0]
		w.victims = w.victims[1:]
		if !w.succeeded(victim.remove()) {
			break
		}
		w.reclaimable.Store(w.sharesDisk())
	}
	return false
}

// sample chooses the files that have not been used for longest. Blocks age at different rates, which their names
// decide. With one rate, a pass over more than the cache holds would evict each block before the next pass needs it.
func (w *writer) sample() {
	var all []entry
	for i := 0; i < bucketCount && len(all) < sampleFiles; i++ {
		all = append(all, w.buckets[w.next].recount()...)
		w.next = (w.next + 1) % bucketCount
	}
	now := time.Now()
	age := func(e entry) int64 {
		return now.Sub(e.used).Abs().Microseconds() << (xxhash.Sum64String(e.name) >> (64 - agingBits))
	}
	slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(age(b), age(a)) })
	w.victims = slices.Clone(all[:(len(all)+victimShare-1)/victimShare])
}
