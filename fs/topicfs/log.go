package topicfs

import (
	"bytes"
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/message"
)

// maxExtents bounds what a log of several partitions remembers of how it was put together; beyond it the older half is forgotten.
const maxExtents = 65_536

// prefetchBytes is what is fetched beside a reader that has gone straight on until it takes so much at a time.
const prefetchBytes = dc.MiB

// A logFile is the log of a topic or of one partition: reading is by byte, every write appends. It is what the
// partitions held when it was first asked for its size, one after the other, and then what they have gained each time
// that it was asked again or read at its end: for whoever has it open a byte never changes. Each look-up gives another,
// and the kernel keeps them apart since it is [synth.Parallel].
type logFile struct {
	topic
	key  string
	only *uint32 // the partition; nil: all

	opened atomic.Bool
	toRead atomic.Bool // it was last opened only for that

	mu      sync.Mutex
	framing message.Framing
	hold    bool               // the topic says `unterminated hold`
	ends    []client.TopicByte // by partition: up to where it is in the file
	extents []extent
	size    int64
	last    time.Time // of the latest append
	leased  time.Time // before this, no partition grows
}

// An extent is consecutive bytes of one partition.
type extent struct {
	from        client.TopicByte
	off, length int64 // in the file
}

func (t topic) log(dirKey string, only *uint32) *logFile {
	return &logFile{topic: t, key: dirKey + "/log", only: only}
}

var (
	_ synth.File     = (*logFile)(nil)
	_ synth.Stater   = (*logFile)(nil)
	_ synth.Parallel = (*logFile)(nil)
)

func (f *logFile) Key() string { return f.key }

// Parallel lets many processes of one machine append at once.
func (f *logFile) Parallel() bool { return true }

// Attr has the size that is known, which is none at the look-up. The kernel asks again before it shows or uses a size.
func (f *logFile) Attr(context.Context) (synth.Attr, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.fileAttr(0o666)
	a.Size = f.size
	if f.toRead.Load() { // cat then needs an eighth of the calls; a writer's stdio would keep so much back
		a.IOBytes = prefetchBytes
	}
	if !f.last.IsZero() {
		a.ModTime = f.last
	}
	return a, nil
}

// Stat has the present size, except in the permission check of an open for writing with O_TRUNC, after which the
// kernel takes the size to be 0 anyway. Other writers need it, because the kernel derives an append's offset from it.
func (f *logFile) Stat(ctx context.Context) (synth.Attr, error) {
	reads := f.toRead.Load()
	if !f.opened.Load() {
		flags, opening := synth.Opening(ctx)
		if opening && flags&(syscall.O_ACCMODE|syscall.O_TRUNC) == syscall.O_WRONLY|syscall.O_TRUNC {
			return f.Attr(ctx)
		}
		reads = opening && flags&syscall.O_ACCMODE == syscall.O_RDONLY
	}
	if err := f.refresh(ctx, reads); err != nil {
		return synth.Attr{}, err
	}
	return f.Attr(ctx)
}

// refresh brings the size up to date. A reader asks for a short lease, which answers its next few calls too.
func (f *logFile) refresh(ctx context.Context, lease bool) error {
	f.mu.Lock()
	fresh := leaseclock.Valid(f.leased)
	f.mu.Unlock()
	if fresh {
		return nil
	}
	st, until, err := f.logStat(ctx, lease)
	if err == nil {
		f.grow(st, until)
	}
	return err
}

// grow adds what the partitions have gained.
func (f *logFile) grow(st client.TopicStat, leased time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.framing, f.hold, f.leased = st.Settings.Framing, st.Settings.HoldUnterminated, leased
	if last := st.Total().Last; last.After(f.last) {
		f.last = last
	}
	first := f.ends == nil
	for n, p := range st.Partitions {
		if n == len(f.ends) {
			f.ends = append(f.ends, client.TopicByte{Partition: uint32(n)})
		}
		end := &f.ends[n]
		if first {
			end.At, end.Compactions = p.FirstByte, p.Compactions
		}
		gained := p.NextByte - end.At
		if gained <= 0 || f.only != nil && *f.only != end.Partition {
			continue
		}
		if last := len(f.extents) - 1; last >= 0 && f.extents[last].from.Partition == end.Partition {
			f.extents[last].length += gained
		} else {
			f.extents = append(f.extents, extent{*end, f.size, gained})
		}
		end.At, f.size = p.NextByte, f.size+gained
	}
	if len(f.extents) > maxExtents {
		f.extents = slices.Clone(f.extents[maxExtents/2:])
	}
}

// locate gives the rest of the extent that a byte of the file lies in; an empty one beyond the size that is known.
func (f *logFile) locate(off int64) (extent, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if off >= f.size {
		return extent{}, nil
	}
	i := sort.Search(len(f.extents), func(i int) bool { return f.extents[i].off > off })
	if i == 0 {
		return extent{}, dc.Errorf(dc.Stale, "topic.read", f.d.Name,
			"the log has been open too long to seek back to this offset; open it again")
	}
	e := f.extents[i-1]
	e.from.At += off - e.off
	return extent{e.from, off, e.length - (off - e.off)}, nil
}

func (f *logFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	f.toRead.Store(flags&syscall.O_ACCMODE == syscall.O_RDONLY)
	f.opened.Store(true)
	saved, resumed, err := synth.Resumed[savedLog](ctx)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	set, known := client.TopicSettings{Framing: f.framing, HoldUnterminated: f.hold}, f.ends != nil
	f.mu.Unlock()
	if resumed {
		f.restore(saved)
		set.Framing = saved.Writer.Framing
	} else if !known {
		if set, err = f.topicSettings(ctx); err != nil {
			return nil, err
		}
	}
	h, most := &logHandle{f: f, reading: make(turn, 1)}, dc.MaxTopicPublish
	h.reads = flags&syscall.O_ACCMODE != syscall.O_WRONLY
	if set.Framing == message.JSON {
		most = dc.MaxTopicParts
	}
	h.frameWriter = newFrameWriter(ctx, f.key, set.Framing, most, h.publishFrames)
	h.hold, h.startsLine, h.askLimit = set.HoldUnterminated, h.mayStartLine, f.messageLimit
	if h.rule = logRule(set.Framing, set.HoldUnterminated); resumed {
		h.restore(saved.Writer)
	}
	return h, nil
}

// A logHandle is an open log.
type logHandle struct {
	*frameWriter
	f     *logFile
	reads bool // it is open for that

	reading turn
	ahead   []byte // what was last fetched
	aheadAt int64
	coming  chan []byte        // not nil while what follows it is being fetched; gives nothing if that fails
	stop    context.CancelFunc // ends that
}

var (
	_ synth.Reader  = (*logHandle)(nil)
	_ synth.Writer  = (*logHandle)(nil)
	_ synth.Flusher = (*logHandle)(nil)
)

func (h *logHandle) Read(ctx context.Context, dst []byte, off int64) (n int, err error) {
	if err := h.reading.take(ctx); err != nil {
		return 0, err
	}
	defer h.reading.give()
	for n < len(dst) {
		at := off + int64(n)
		if at < h.aheadAt || at >= h.aheadAt+int64(len(h.ahead)) {
			if err = h.fetch(ctx, at, len(dst)-n); err != nil || len(h.ahead) == 0 {
				break
			}
		}
		n += copy(dst[n:], h.ahead[at-h.aheadAt:])
	}
	if n > 0 {
		err = nil // the next read meets it
	}
	return n, err
}

// fetch replaces what is read ahead, by more each time while the reader goes straight on. It leaves nothing at the end of the file.
func (h *logHandle) fetch(ctx context.Context, off int64, want int) error {
	buf, straight := h.ahead, off == h.aheadAt+int64(len(h.ahead))
	if straight {
		want = max(want, 4*len(h.ahead))
	}
	h.ahead, h.aheadAt = nil, off
	if next := h.await(ctx, straight); len(next) > 0 {
		h.ahead = next
		h.prefetch(ctx, buf)
		return nil
	}
	e, err := h.f.locate(off)
	if err == nil && e.length == 0 {
		if err = h.f.refresh(ctx, h.f.toRead.Load()); err == nil {
			e, err = h.f.locate(off)
		}
	}
	if err != nil || e.length == 0 {
		return err
	}
	if h.ahead, err = h.f.read(ctx, e, want, buf); err == nil && straight && want >= prefetchBytes {
		h.prefetch(ctx, nil)
	}
	return err
}

// read gives about so many bytes of the beginning of an extent, in buf if that has room.
func (f *logFile) read(ctx context.Context, e extent, want int, buf []byte) ([]byte, error) {
	buf, err := f.store.Read(ctx, f.d, e.from, int(min(int64(want), e.length)), buf)
	if err != nil {
		return nil, err
	}
	return buf[:min(int64(len(buf)), e.length)], nil
}

// prefetch has what follows ahead fetched into buf while the reader is busy with that, if the file is known to go on.
func (h *logHandle) prefetch(ctx context.Context, buf []byte) {
	e, _ := h.f.locate(h.aheadAt + int64(len(h.ahead)))
	if e.length == 0 {
		return
	}
	coming := make(chan []byte, 1)
	ctx, h.stop = context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
	h.coming = coming
	go func() {
		next, _ := h.f.read(ctx, e, prefetchBytes, buf) // fetch meets the error, if the reader comes so far
		coming <- next
	}()
}

// await ends the prefetch, if there is one, and gives what it has brought if that is wanted.
func (h *logHandle) await(ctx context.Context, wanted bool) []byte {
	if h.coming == nil {
		return nil
	}
	defer h.stop()
	defer context.AfterFunc(ctx, h.stop)()
	if !wanted {
		h.stop()
	}
	next := <-h.coming
	if h.coming = nil; !wanted {
		return nil
	}
	return next
}

func (h *logHandle) Release() {
	h.frameWriter.Release()
	h.stopPrefetch()
}

func (h *logHandle) stopPrefetch() {
	ctx := context.Background()
	_ = h.reading.take(ctx) // fails only when ctx ends
	defer h.reading.give()
	h.await(ctx, false)
}

func (h *logHandle) publishFrames(ctx context.Context, contents [][]byte) (err error) {
	var p publication
	if h.framing == message.JSON {
		if p, err = h.f.parseMessages(ctx, bytes.Join(contents, []byte{'\n'}), h.f.only); err != nil {
			return err
		}
		return h.f.publish(ctx, p)
	}
	p.messages = make([]client.Outgoing, len(contents))
	handling := &client.Handling{ToPartition: h.f.only}
	for i, value := range contents {
		p.messages[i].Value, p.messages[i].Handling = value, handling
	}
	return h.f.publish(ctx, p)
}
