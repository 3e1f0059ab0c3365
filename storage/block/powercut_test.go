package block

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A powerCuts runs a store, and before each sync of a file opens what a power cut might leave of it.
type powerCuts struct {
	t       *testing.T
	r       *rand.Rand
	dir     string
	synced  map[string][]byte // the durable content of each file
	names   []string          // the durable content of the directory
	written map[file.BlockID][]byte
	safe    map[file.BlockID]bool // synced, and not deleted
	failing bool                  // syncs of index files fail at times
}

func (p *powerCuts) open() *Store {
	return open(p.t, Config{
		Dir: p.dir, SegmentBytes: 40 * dc.KiB, maxOpen: 1, fdatasync: p.sync,
		fsync: func(f *os.File) error {
			if p.failing && p.r.IntN(8) == 0 {
				return unix.ENOSPC
			}
			return onFile(f, p.sync)
		},
	})
}

func (p *powerCuts) sync(fd int) error {
	p.cut()
	path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
	now := readFiles(p.t, p.dir)
	if name := filepath.Base(path); name != filepath.Base(p.dir) {
		p.synced[name] = now[name]
		return err
	}
	p.names = slices.Sorted(maps.Keys(now))
	if _, ok := now[checkpointName+".tmp"]; !ok && bytes.Equal(now[checkpointName], p.synced[checkpointName+".tmp"]) {
		p.synced[checkpointName] = now[checkpointName]
	}
	return err
}

// image picks the durable or the present state of each name and page.
func (p *powerCuts) image() map[string][]byte {
	now := readFiles(p.t, p.dir)
	image := map[string][]byte{}
	for _, name := range p.names {
		image[name] = p.synced[name]
	}
	for _, name := range append(slices.Sorted(maps.Keys(now)), p.names...) {
		b, exists := now[name]
		switch choice := p.r.IntN(4); {
		case choice < 2:
		case !exists:
			delete(image, name)
		case choice == 2 || name == checkpointName:
			image[name] = b
		default:
			torn := make([]byte, len(b))
			copy(torn, p.synced[name])
			for at := 0; at < len(b); at += align {
				if p.r.IntN(2) == 0 {
					copy(torn[at:min(at+align, len(b))], b[at:])
				}
			}
			image[name] = torn
		}
	}
	image[identityName] = now[identityName]
	return image
}

func (p *powerCuts) cut() {
	dir := writeFiles(p.t, p.image())
	defer os.RemoveAll(dir)
	s := open(p.t, unsynced(Config{Dir: dir}))
	defer s.Close()
	for id, want := range p.written {
		got := make([]byte, len(want))
		_, err := s.Read(id, 0, got)
		_, live := p.safe[id]
		_, _, collectable := s.Info(id)
		switch {
		case err == nil && !bytes.Equal(got, want):
			p.t.Errorf("block %v has other bytes", id)
		case err != nil && p.safe[id]:
			p.t.Errorf("a synced block is lost: %v", err)
		case errors.Is(err, dc.Corrupt) && (live || !collectable):
			p.t.Errorf("a block is neither here nor gone: %v", err)
		}
	}
}

func TestAPowerCutAtAnyStepLosesNoSyncedBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // time stands still, so only this goroutine writes
		p := &powerCuts{
			t: t, r: rand.New(rand.NewPCG(1, 2)), dir: t.TempDir(),
			synced: map[string][]byte{}, written: map[file.BlockID][]byte{}, safe: map[file.BlockID]bool{},
		}
		s := p.open()
		var live []file.BlockID
		for step := uint64(1); step < 300 && !t.Failed(); step++ {
			synctest.Wait()
			switch op := p.r.IntN(12); {
			case op < 4 || len(live) == 0:
				id, data := file.BlockID{Node: p.r.Uint32N(3), Seq: step}, randomBytes(step, 1+p.r.IntN(12_000))
				check(t, s.Put(id, 1, data))
				p.written[id], p.safe[id], live = data, false, append(live, id)
			case op < 7:
				i := p.r.IntN(len(live))
				delete(p.safe, live[i])
				check(t, s.Delete(live[i:i+1]))
				live = slices.Delete(live, i, i+1)
			case op == 7:
				id := live[p.r.IntN(len(live))]
				check(t, s.Replace(id, 1, p.written[id]))
			case op < 11:
				p.failing = true
				if err := s.checkpoint(op == 10); !errors.Is(err, unix.ENOSPC) {
					check(t, err)
				}
				p.failing = false
				for _, id := range live {
					p.safe[id] = true
				}
				freeAll(s)
				p.cut()
			default:
				kill(s)
				s = p.open()
			}
		}
		check(t, s.Close())
	})
}
