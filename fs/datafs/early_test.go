package datafs

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/fs/datafs/internal/background"
	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// oneFile keeps the blocks and the content of a file. Writing and committing take a while.
type oneFile struct {
	Service
	mu                 sync.Mutex
	written            uint64
	writtenBytes       int
	loose              map[file.BlockID][]byte // neither committed nor discarded
	content            []byte
	noBlocks, noCommit int // how many of each still fail
}

const (
	writeTakes  = 40 * time.Millisecond
	commitTakes = 80 * time.Millisecond
)

func (s *oneFile) WriteBlock(_ context.Context, _ file.Ino, data []byte) (file.Location, error) {
	time.Sleep(writeTakes)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written, s.writtenBytes = s.written+1, s.writtenBytes+len(data)
	l := file.Location{Block: file.BlockID{Seq: s.written}, Bytes: len(data)}
	if s.loose[l.Block] = bytes.Clone(data); s.noBlocks > 0 {
		s.noBlocks--
		return l, dc.Errorf(dc.NoSpace, "", "", "on one node only")
	}
	return l, nil
}

func (s *oneFile) Stat(context.Context, file.Ino, uint32) (file.Attr, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return file.Attr{Size: int64(len(s.content))}, nil
}

func (s *oneFile) WriteDurable(ctx context.Context, ino file.Ino, data []byte) (file.Location, error) {
	return s.WriteBlock(ctx, ino, data)
}

func (s *oneFile) MakeDurable(_ context.Context, _ file.Ino, l file.Location, _ []byte) (file.Location, error) {
	return l, nil
}

func (s *oneFile) DiscardBlocks(_ context.Context, blocks []file.Location) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range blocks {
		if s.loose[l.Block] == nil {
			panic("a block is discarded that was committed, or twice")
		}
		delete(s.loose, l.Block)
	}
}

func (s *oneFile) Commit(_ context.Context, c file.Commit) (file.Attr, error) {
	time.Sleep(commitTakes)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range c.Pieces { // panics for a block that was discarded, or named by an earlier commit
		s.content = append(s.content, make([]byte, max(0, p.Off+p.Len-int64(len(s.content))))...)
		copy(s.content[p.Off:], s.loose[p.Block][p.BlockOff:p.BlockOff+p.Len])
	}
	for _, l := range c.Blocks {
		delete(s.loose, l.Block)
	}
	if s.noCommit > 0 {
		s.noCommit--
		return file.Attr{}, dc.Errorf(dc.Unavailable, "", "", "the answer is lost")
	}
	return file.Attr{}, nil
}

func (s *oneFile) fail(blocks, commits int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noBlocks, s.noCommit = blocks, commits
}

// A scribe writes to a oneFile, and knows what should be in it.
type scribe struct {
	t    *testing.T
	s    *oneFile
	n    *inode
	want []byte
	fill byte
}

func newScribe(t *testing.T) *scribe {
	s := &oneFile{loose: map[file.BlockID][]byte{}}
	f := &FS{shared: &shared{cfg: Config{Service: s, Log: slog.New(slog.DiscardHandler)}}}
	f.node, f.async = &service.Node{Service: s}, background.New(1)
	f.blocks = blocks.New(blocks.Config{Store: s, Node: 1, Background: f.async})
	t.Cleanup(f.async.Close)
	t.Cleanup(f.done.Wait)
	n := &inode{fs: f, turn: make(chan struct{}, 1)}
	return &scribe{t: t, s: s, n: n}
}

func (w *scribe) write(offMiB, mib int) {
	for off := offMiB * dc.MiB; off < (offMiB+mib)*dc.MiB; off += dc.MiB {
		w.fill++
		p := bytes.Repeat([]byte{w.fill}, dc.MiB)
		if (&handle{inode: w.n}).bufferBytes(w.t.Context(), placement{off: int64(off)}, p) == nil {
			w.want = append(w.want, make([]byte, max(0, off+len(p)-len(w.want)))...)
			copy(w.want[off:], p)
		}
	}
}

// end publishes all, and sees that the file is right and no block left over.
func (w *scribe) end() {
	w.s.fail(0, 0)
	if err := w.n.flush(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	time.Sleep(2 * dc.OpTimeout)
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	if !bytes.Equal(w.s.content, w.want) || len(w.s.loose) > 0 {
		w.t.Errorf("the content is right: %v; %d blocks are left over", bytes.Equal(w.s.content, w.want), len(w.s.loose))
	}
}

func TestBlocksTravelWhileACommitIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newScribe(t)
		w.write(0, 8)
		time.Sleep(writeTakes + time.Millisecond) // the commit has begun
		w.write(8, 4)
		time.Sleep(writeTakes + time.Millisecond)
		w.s.mu.Lock()
		if w.s.written != 3 || len(w.s.content) != 0 {
			t.Errorf("%d blocks are written and %d bytes committed", w.s.written, len(w.s.content))
		}
		w.s.mu.Unlock()
		w.write(12, 52)
		if w.end(); w.s.writtenBytes != len(w.want) {
			t.Errorf("%d bytes were written for %d", w.s.writtenBytes, len(w.want))
		}
	})
}

func TestWhatIsWrittenOverAnEarlyBlockIsNotLost(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Second, 2 * dc.OpTimeout} {
		synctest.Test(t, func(t *testing.T) {
			w := newScribe(t)
			w.write(0, 5)
			time.Sleep(wait)
			w.write(0, 2)
			w.end()
		})
	}
}

func TestEarlyBlocksAmongFaults(t *testing.T) {
	for seed := range uint64(8) {
		synctest.Test(t, func(t *testing.T) {
			w, r := newScribe(t), rand.New(rand.NewPCG(seed, 0))
			for range 16 {
				switch r.IntN(8) {
				case 0:
					w.s.fail(r.IntN(3), r.IntN(2))
				case 1:
					time.Sleep([]time.Duration{writeTakes, commitTakes, dc.OpTimeout}[r.IntN(3)])
				case 2:
					_ = w.n.flush(t.Context()) // what fails stays
				default:
					w.write(r.IntN(16), 1+r.IntN(8))
				}
			}
			w.end()
		})
	}
}

// A program that tries again and again on a full disk would otherwise keep it full with its own failed attempts.
func TestEarlyBlocksThatNoFlushCanUseAreDiscardedAtOnce(t *testing.T) {
	for name, spoil := range map[string]func(*scribe){
		"dropped": func(w *scribe) {
			w.n.mu.Lock()
			defer w.n.mu.Unlock()
			w.n.dropLocked(errClosed)
		},
		"overwritten": func(w *scribe) { w.write(0, 1) },
		"merged with data that was refused": func(w *scribe) {
			seal := func() {
				w.n.mu.Lock()
				defer w.n.mu.Unlock()
				w.n.writes.Seal(false)
			}
			seal()
			w.write(6, 1)
			seal()
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newScribe(t)
			w.write(0, 5)
			time.Sleep(2 * writeTakes)
			spoil(w)
			synctest.Wait()
			w.s.mu.Lock()
			defer w.s.mu.Unlock()
			if w.s.written != 1 || len(w.s.loose) > 0 {
				t.Errorf("%s: %d of %d blocks are left, want 0 of 1", name, len(w.s.loose), w.s.written)
			}
		})
	}
}
