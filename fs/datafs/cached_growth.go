package datafs

import (
	"bytes"
	"context"
	"maps"
	"os"
	"strconv"
	"time"

	"missingos/fs/datafs/internal/kernelcache"
)

// maxNotedReaders is from how many threads on those are forgotten that have not read lately.
const maxNotedReaders = 1024

// A growthGuard keeps cached handles from reading zeros at the end of a file that grows.
//
// The kernel fills the rest of the last page with zeros. When it hears of a larger size, it stores that before it drops
// the page, and a reader takes a page before it looks at the size. So the pages are dropped first, then the readers who
// may still hold one are waited for, and only then is the kernel told the size. The fields are under inode.mu.
type growthGuard struct {
	fills        uint64 // counts the times that the kernel was given pages
	droppedFills uint64 // of those, no page is left, also not in the hands of a reader
	safeFor      fileState
	withheld     bool // the dropper's call was not told the attributes
	partial      bool // the kernel may have a last page with such zeros
	grew         bool // that has happened under the present handles, so the kernel asks before each of their reads

	readers map[uint32]time.Time // when threads have last begun a read
}

// A fileState is a file's content as a connection's pages can lack it.
type fileState struct{ version, around uint64 }

func (p *connectionPages) stateLocked() fileState { return fileState{p.file.last.Version, p.around} }

// filling comes before the content of pages is looked up. p may be nil.
func (p *connectionPages) filling() {
	if p != nil {
		p.file.mu.Lock()
		defer p.file.mu.Unlock()
		p.fills++
	}
}

// notePageEnd comes before the kernel has pages that end at end. p may be nil.
func (p *connectionPages) notePageEnd(end int64) {
	if p != nil && end%pageBytes != 0 {
		p.file.mu.Lock()
		defer p.file.mu.Unlock()
		p.partial = true
	}
}

func (p *connectionPages) noteReader(thread uint32) {
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	if p.readers == nil {
		p.readers = map[uint32]time.Time{}
	}
	if _, known := p.readers[thread]; !known && len(p.readers) >= maxNotedReaders {
		maps.DeleteFunc(p.readers, func(_ uint32, at time.Time) bool { return time.Since(at) > kernelcache.KeptMost })
	}
	p.readers[thread] = time.Now()
}

// withholds tells whether the dropper's call must leave the kernel the size that it has. It comes after the attributes
// were read.
func (p *connectionPages) withholds() bool {
	p.file.mu.Lock()
	defer p.file.mu.Unlock()
	withhold := p.mayShowOldPagesLocked() && p.safeFor != p.stateLocked()
	p.withheld = p.withheld || withhold
	return withhold
}

// dropAndResize drops the pages until the kernel could be told the attributes too. The caller has the turn.
func (p *connectionPages) dropAndResize(ctx context.Context) error {
	mu := &p.file.mu
	for {
		mu.Lock()
		state, fills, partial := p.stateLocked(), p.fills, p.partial
		p.withheld, p.partial = false, false
		mu.Unlock()
		err := p.dropPages(ctx)
		mu.Lock()
		withheld := p.withheld
		partial = partial || p.partial // a drop waits for the reads that are under way
		p.grew = p.grew || withheld && partial && p.paged != 0
		mu.Unlock()
		if err == nil && withheld && partial {
			err = p.awaitReaders(ctx)
		}
		mu.Lock()
		if err == nil && withheld {
			p.safeFor, p.droppedFills = state, fills
		} else {
			p.partial = partial || p.partial
		}
		mu.Unlock()
		if err != nil || !withheld {
			return err
		}
	}
}

// awaitReaders follows a drop. A thread does not sleep between taking a page and looking at the size, and as for
// lookups it is assumed to get a processor within kernelcache.KeptMost. While the kernel has the attributes cached,
// any thread may be reading.
func (p *connectionPages) awaitReaders(ctx context.Context) error {
	p.file.mu.Lock()
	readers := maps.Clone(p.readers)
	p.file.mu.Unlock()
	unseen := p.view.kernel.LastPromised(p.file.ino)
	pollUntil(ctx, kernelcache.KeptMost, func() bool {
		maps.DeleteFunc(readers, func(thread uint32, at time.Time) bool {
			return time.Since(at) > kernelcache.KeptMost || !mayBeRunning(thread)
		})
		p.file.mu.Lock()
		defer p.file.mu.Unlock()
		return len(p.cached) == 0 || len(readers) == 0 && time.Since(unseen) > kernelcache.KeptMost
	})
	return dropError(p.file.ino, ctx.Err())
}

// mayBeRunning is false for a thread that has ended or waits interruptibly. Those of other pid namespaces are all 0.
func mayBeRunning(thread uint32) bool {
	stat, err := os.ReadFile("/proc/" + strconv.FormatUint(uint64(thread), 10) + "/stat")
	if err != nil {
		return thread == 0
	}
	state := bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ')')+1:])
	return bytes.HasPrefix(state, []byte("R")) || bytes.HasPrefix(state, []byte("D"))
}
