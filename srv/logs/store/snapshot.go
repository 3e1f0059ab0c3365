package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/logs"
	"missingos/srv/segment"
)

// pageTime is how long Read looks for lines before it returns how far it has come.
const pageTime = 300 * time.Millisecond

// A Selection picks lines by what the summaries of blocks count.
type Selection struct {
	After, UpTo int64 // After < key <= UpTo
	UID         *uint32
	Job         string
	Hides       func(job string) bool // may be nil; "" is no job
}

func (s *Selection) covers(uid uint32, job string) bool {
	return (s.UID == nil || *s.UID == uid) && (s.Job == "" || s.Job == job) && (s.Hides == nil || !s.Hides(job))
}

func (s *Selection) has(l *Line) bool {
	return l.Key > s.After && l.Key <= s.UpTo && s.covers(l.UID, l.Job)
}

func (s *Selection) shareOf(b *summary) (size Size) {
	for _, sh := range b.Shares {
		if s.covers(sh.UID, sh.Job) {
			size.add(sh.Size)
		}
	}
	return size
}

// A Scan asks for a page of lines.
type Scan struct {
	Selection
	Since, Until int64 // Since <= time < Until; an Until of 0 is no bound
	Level        logs.Level
	Pattern      *Pattern
	Sources      []string // if there are any, only their lines
	Reverse      bool     // newest first
	// Exact asks for lines that add up to what Measure has said. Damaged lines are replaced by placeholders, and
	// deleted ones fail with dc.Stale.
	Exact    bool
	MaxBytes int // a page ends with the line that reaches this

	pageTime time.Duration // shorter in tests
}

// A Page is a part of the answer to a Scan. It may be empty and not be the last.
type Page struct {
	Lines       []byte // for NewDecoder
	After, UpTo int64  // the range that is left; nothing is if After >= UpTo
	Damaged     bool   // lines that might have matched are lost, or deleted since the reader was at After
}

// A Snapshot is the lines that a node had at one moment. It is safe for concurrent use, and need not be closed.
type Snapshot struct {
	// Floor is below the key of every line that retention keeps. Last is the highest key.
	Floor, Last int64

	codecs
	deleted  int64 // lines up to this key are gone
	segments []*segmentFile
	head     summary
	lines    []byte // of the head
}

// A segmentFile is a local segment, or a copy.
type segmentFile struct {
	first int64
	open  func(ctx context.Context, f segment.File) (io.ReaderAt, error)
	last  atomic.Int64
	gone  atomic.Bool // the file was not found

	mu     sync.Mutex // held while the file is opened or renamed, and while the index is read
	file   segment.File
	loaded bool
	blocks []summary // only appended to
}

const sealedName = "%016x-%016x.seg"

func newSealed(f segment.File, open func(context.Context, segment.File) (io.ReaderAt, error)) (*segmentFile, bool) {
	var first, last int64
	_, _ = fmt.Sscanf(f.Name, sealedName, &first, &last) // the name is checked below
	f.End = time.Unix(0, last)
	s := &segmentFile{first: first, open: open, file: f}
	s.last.Store(last)
	return s, f.Name == fmt.Sprintf(sealedName, first, last)
}

// Copies returns a Snapshot of what a node has copied to the archive, without the lines up to the key floor. With
// an error, it has what could be read.
func Copies(ctx context.Context, a *segment.Archive, node string, floor int64) (*Snapshot, error) {
	files, err := a.ListWithTails(ctx, node)
	v := &Snapshot{codecs: newCodecs(), Floor: floor}
	open := func(ctx context.Context, f segment.File) (io.ReaderAt, error) { return a.Open(ctx, node, f), nil }
	for _, f := range files {
		s, ok := newSealed(f, open)
		if f.Size == 0 {
			var failure error
			s, failure = v.readTail(a.Open(ctx, node, f), v.Last)
			ok, err = s != nil, cmp.Or(err, failure)
		}
		if ok && s.first > v.Last {
			v.segments, v.Last = append(v.segments, s), s.last.Load()
		}
	}
	if len(v.segments) > 0 {
		v.deleted = v.segments[0].first - 1
		v.Floor = max(v.Floor, v.deleted)
	}
	return v, err
}

// Measure returns the size of the selected lines. It reads only the blocks at the two ends of the range.
func (v *Snapshot) Measure(ctx context.Context, sel Selection) (size Size, err error) {
	r := &reader{Snapshot: v, scan: Scan{Selection: sel, Exact: true}}
	err = r.each(ctx, func(b *summary) (bool, error) {
		if b.First > sel.After && b.Last <= sel.UpTo {
			size.add(sel.shareOf(b))
			return true, nil
		}
		lines, err := r.read(ctx, b)
		for d := NewDecoder(lines); d.Next(); {
			if sel.has(&d.Line) {
				size.add(Size{1, d.textBytes()})
			}
		}
		return true, err
	})
	return size, err
}

// Jobs returns the sorted names of the jobs that have lines in the blocks that the selection touches.
func (v *Snapshot) Jobs(ctx context.Context, sel Selection) (names []string, err error) {
	seen := map[string]bool{"": true}
	r := &reader{Snapshot: v, scan: Scan{Selection: sel}}
	err = r.each(ctx, func(b *summary) (bool, error) {
		for _, sh := range b.Shares {
			if sel.covers(sh.UID, sh.Job) && !seen[sh.Job] {
				seen[sh.Job], names = true, append(names, sh.Job)
			}
		}
		return true, nil
	})
	slices.Sort(names)
	return names, err
}

// Read returns the first page of a scan. The next scan has the range that the page leaves.
func (v *Snapshot) Read(ctx context.Context, scan Scan) (Page, error) {
	scan.UpTo = min(scan.UpTo, v.Last)
	r := &reader{Snapshot: v, scan: scan}
	page, began, stopped := Page{After: scan.After, UpTo: scan.UpTo}, time.Now(), false
	late := func() bool { return time.Since(began) > cmp.Or(scan.pageTime, pageTime) }
	var out encoder
	var steps int64 // of matching, since the last look at the time
	pass := func(key int64) {
		if scan.Reverse {
			page.UpTo = key - 1
		} else {
			page.After = key
		}
	}
	err := r.each(ctx, func(b *summary) (bool, error) {
		lines, err := r.read(ctx, b)
		if err != nil {
			return false, err
		}
		for l := range r.candidates(lines) {
			ok, took := scan.Pattern.match(ctx, l.Text)
			if steps += took; steps >= lookSteps {
				if err := ctx.Err(); err != nil {
					return false, err
				}
				steps, stopped = 0, late()
			}
			if ok {
				out.add(l)
			}
			if stopped = stopped || ok && len(out.buf) >= scan.MaxBytes; stopped {
				pass(l.Key)
				return false, nil
			}
		}
		if scan.Reverse {
			pass(b.First)
		} else {
			pass(min(b.Last, scan.UpTo))
		}
		// A page that ends with a block saves decompressing the next one twice.
		stopped = len(out.buf) >= scan.MaxBytes/2 || late()
		return !stopped, nil
	})
	if !stopped {
		page.After = max(page.After, page.UpTo)
	}
	// A reverse scan has not come to the oldest lines yet, and may never need them.
	expired := scan.After > 0 && scan.After < min(v.deleted, scan.UpTo) && scan.Since <= v.deleted && !scan.Reverse
	page.Lines, page.Damaged = out.buf, r.damaged || expired
	return page, err
}

// A reader goes through the blocks of a snapshot once.
type reader struct {
	*Snapshot
	scan    Scan
	damaged bool

	segment    *segmentFile
	file       io.ReaderAt // of segment, once it is needed
	frame, raw []byte
}

// each calls visit for the blocks that may have matches, in the order of the scan, while it returns true.
func (r *reader) each(ctx context.Context, visit func(*summary) (bool, error)) error {
	s := &r.scan
	if s.Exact && s.After < min(r.deleted, s.UpTo) {
		return errDeleted()
	}
	defer r.moveTo(nil)
	for _, seg := range inOrder(append(slices.Clip(r.segments), nil), s.Reverse) { // nil stands for the head
		if seg != nil && (seg.last.Load() <= s.After || seg.first > s.UpTo) {
			continue
		}
		r.moveTo(seg)
		more, err := r.eachOfSegment(ctx, visit)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, dc.NotFound) {
			if seg.gone.Store(true); s.Exact {
				return errDeleted()
			}
			r.damaged = true
		} else if err != nil || !more {
			return err
		}
	}
	return nil
}

func errDeleted() error {
	return dc.Errorf(dc.Stale, "", "", "retention has removed lines since the file was opened; open it again")
}

func (r *reader) eachOfSegment(ctx context.Context, visit func(*summary) (bool, error)) (more bool, err error) {
	blocks, s := []summary{r.head}, &r.scan
	if r.segment != nil {
		if blocks, err = r.index(ctx); err != nil {
			return false, err
		}
	}
	for i := range inOrder(blocks, s.Reverse) {
		b := &blocks[i]
		// The open segment may have gained blocks whose lines this snapshot has in its head.
		if r.segment != nil && (b.First > r.Last || len(r.lines) > 0 && b.First >= r.head.First) {
			continue
		}
		if b.Last <= s.After || b.First > s.UpTo || b.MaxTime < s.Since || s.Until != 0 && b.MinTime >= s.Until ||
			b.Worst < s.Level || s.shareOf(b).Lines == 0 {
			continue
		}
		if err := ctx.Err(); err != nil {
			return false, err
		}
		if more, err := visit(b); err != nil || !more {
			return false, err
		}
	}
	return true, nil
}

func inOrder[T any](list []T, reverse bool) func(func(int, T) bool) {
	if reverse {
		return slices.Backward(list)
	}
	return slices.All(list)
}

func (r *reader) moveTo(seg *segmentFile) {
	if c, ok := r.file.(io.Closer); ok {
		c.Close()
	}
	r.segment, r.file = seg, nil
}

func (r *reader) index(ctx context.Context) (blocks []summary, err error) {
	seg := r.segment
	seg.mu.Lock()
	defer seg.mu.Unlock()
	if !seg.loaded {
		if r.file, err = seg.open(ctx, seg.file); err == nil {
			seg.blocks, err = readIndex(r.file, seg.file.Size)
		}
		if err != nil {
			return nil, err
		}
		seg.loaded = true
	}
	if n := len(seg.blocks); n == 0 || seg.blocks[n-1].Last < seg.last.Load() {
		r.damaged = true
	}
	return seg.blocks, nil
}

// read returns the encoded lines of a block, which are valid until the next call. It returns none if the block's filter
// rules out a match.
func (r *reader) read(ctx context.Context, b *summary) (lines []byte, err error) {
	if r.segment == nil {
		return r.lines, nil
	}
	if r.file == nil {
		r.segment.mu.Lock()
		r.file, err = r.segment.open(ctx, r.segment.file)
		if r.segment.mu.Unlock(); err != nil {
			return nil, err
		}
	}
	if p := r.scan.Pattern; p != nil && !p.need.trivial() {
		// Without its filter, a block can still be searched.
		filter, _ := readFrame(r.file, b.Off, b.FilterBytes, &r.frame)
		if len(filter) > 0 && !gramFilter(filter).mayFulfil(p.need) {
			return nil, nil
		}
	}
	data, err := readFrame(r.file, b.Off+b.FilterBytes, b.DataBytes, &r.frame)
	if err == nil {
		if r.raw, err = r.decompressor().DecodeAll(data, r.raw[:0]); err == nil {
			return r.raw, nil
		}
	} else if !errors.Is(err, errDamaged) {
		return nil, err
	}
	if r.damaged = true; r.scan.Exact {
		return b.placeholders(), nil
	}
	return nil, nil
}

// candidates yields, in the order of the scan, the lines of a block that pass it if its pattern matches them.
func (r *reader) candidates(lines []byte) func(func(*Line) bool) {
	s := &r.scan
	return func(yield func(*Line) bool) {
		var found []Line
		for d := NewDecoder(lines); d.Next() && d.Key <= s.UpTo; {
			switch {
			case !s.has(&d.Line) || d.Level < s.Level || d.Time < s.Since || s.Until != 0 && d.Time >= s.Until:
			case len(s.Sources) > 0 && !slices.Contains(s.Sources, d.Source):
			case !s.Pattern.mayMatch(d.Text):
			case s.Reverse:
				found = append(found, d.Line)
			case !yield(&d.Line):
				return
			}
		}
		for i := len(found) - 1; i >= 0 && yield(&found[i]); i-- {
		}
	}
}
