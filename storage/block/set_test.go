package block

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A testSet has its own disk drained, and two others.
type testSet struct {
	*Set
	t      *testing.T
	cfg    SetConfig
	a, b   string
	want   map[file.BlockID][]byte
	onSync atomic.Pointer[func() error] // for the disk a
}

func newTestSet(t *testing.T) *testSet {
	top := t.TempDir()
	s := &testSet{t: t, a: top + "/a[1]", b: top + "/b", want: map[file.BlockID][]byte{}}
	s.cfg = SetConfig{Config: Config{Dir: top + "/node/blocks", Node: 7, ReserveBytes: 1}, Owner: "me"}
	s.cfg.Disks = []string{s.a, s.b}
	s.cfg.fdatasync = func(fd int) error {
		var st, of unix.Stat_t
		if hook := s.onSync.Load(); hook != nil && unix.Fstat(fd, &st) == nil &&
			unix.Stat(s.a+"/blocks/seg-00000001", &of) == nil && st.Ino == of.Ino {
			return (*hook)()
		}
		return nil
	}
	s.open()
	t.Cleanup(func() { s.must(s.Close()) })
	s.must(s.Drain(top+"/node", true))
	return s
}

func (s *testSet) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *testSet) open() {
	var err error
	s.Set, err = OpenSet(s.cfg)
	s.must(err)
}

func (s *testSet) put(n int) {
	for range n {
		id, data := s.NewID(), randomBytes(uint64(len(s.want)), 5000)
		s.must(s.PutOwn(id, 1, data, nil))
		s.want[id] = data
	}
}

// missing counts the blocks that are not there. All others must be right.
func (s *testSet) missing() (n int) {
	s.t.Helper()
	for id, want := range s.want {
		got := make([]byte, len(want))
		if _, err := s.Read(id, 0, got); errors.Is(err, dc.NotFound) {
			n++
		} else if err != nil || !bytes.Equal(got, want) {
			s.t.Errorf("block %s is wrong: %v", id, err)
		}
	}
	return n
}

func (s *testSet) fetchAgain() {
	for id, data := range s.want {
		s.must(s.PutOwn(id, 1, data, nil))
	}
}

func (s *testSet) expect(dir string, state DiskState) DiskStatus {
	s.t.Helper()
	synctest.Wait()
	for _, d := range s.Disks() {
		if d.Dir == dir && d.State == state {
			return d
		}
	}
	s.t.Fatalf("%s is not %s: %+v", dir, state, s.Disks())
	return DiskStatus{}
}

func TestAFailedSyncCostsOnlyThatDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		lost := s.expect(s.a, DiskOK).Blocks
		s.onSync.Store(new(func() error { return unix.EIO }))
		if s.Sync() == nil {
			t.Error("the blocks count as durable")
		}
		time.Sleep(time.Minute)
		s.expect(s.a, DiskFailed)
		<-s.Losses()
		s.put(10)
		if s.must(s.Sync()); s.missing() != lost || lost == 0 {
			t.Errorf("%d blocks are missing, and the disk had %d", s.missing(), lost)
		}
		s.fetchAgain()
		s.onSync.Store(nil)
		s.must(s.Add(t.Context(), s.a))
		time.Sleep(time.Minute)
		if got := s.Stats().Blocks; got != len(s.want) || s.missing() > 0 {
			t.Errorf("there are %d copies of %d blocks", got, len(s.want))
		}
	})
}

func TestADiskThatIsAwayGetsNoNewStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		s.must(s.Close())
		s.must(os.Rename(s.a, s.a+"-away"))
		s.must(os.Mkdir(s.a, 0o755))
		s.open()
		s.put(20)
		time.Sleep(time.Minute)
		s.expect(s.a, DiskMissing)
		<-s.Losses()
		if away := s.Stats().DisksAway; away != 1 {
			t.Errorf("%d disks count as away", away)
		}
		s.must(os.Remove(s.a)) // it is empty
		s.must(os.Rename(s.a+"-away", s.a))
		time.Sleep(time.Minute)
		if s.expect(s.a, DiskOK); s.missing() > 0 {
			t.Errorf("%d blocks are missing", s.missing())
		}
		<-s.Losses() // so that the blocks that were out of reach are looked at again
		s.must(os.Rename(s.b, s.b+"-away"))
		time.Sleep(time.Minute)
		s.expect(s.b, DiskMissing)
	})
}

func TestNoBlockIsMissedWhileItMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(300)
		for _, from := range []string{s.a, s.b, s.a} {
			var readers sync.WaitGroup
			readers.Go(func() {
				for range 10 {
					if n, listed := s.missing(), len(s.Blocks()); n > 0 || listed != len(s.want) {
						t.Errorf("%d blocks are missing, and %d are listed", n, listed)
					}
				}
			})
			s.must(s.Drain(from, true))
			readers.Wait()
			time.Sleep(time.Minute)
			s.expect(from, DiskDrained)
			s.must(s.Drain(from, false))
		}
		s.must(s.Drain(s.a, true))
		s.must(s.Remove(s.a, false))
		s.must(s.Close())
		if s.open(); len(s.Disks()) != 2 || s.missing() > 0 {
			t.Errorf("after a restart %d blocks are missing on %+v", s.missing(), s.Disks())
		}
	})
}

func TestADrainWaitsForADamagedBlockToBeReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		f, err := os.OpenFile(filepath.Join(s.a, "blocks", "seg-00000001"), os.O_WRONLY, 0)
		s.must(err)
		_, err = f.WriteAt([]byte("damage"), 1000)
		s.must(errors.Join(err, f.Close()))
		s.must(s.Drain(s.a, true))
		id := <-s.Damaged()
		if d := s.expect(s.a, DiskDraining); d.Blocks != 1 || !errors.Is(d.Problem, dc.Corrupt) {
			t.Errorf("the disk is %+v", d)
		}
		s.must(s.PutBlock(file.BlockPut{Block: id, Data: s.want[id], Replace: true}))
		time.Sleep(time.Minute)
		if s.expect(s.a, DiskDrained); s.missing() > 0 {
			t.Errorf("%d blocks are missing", s.missing())
		}
	})
}

func TestCallsOutliveADiskThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		s.put(60)
		d, thaw := s.find(s.a).working(), make(chan struct{})
		began := time.Now()
		hang := func() error { <-thaw; return nil }
		if err := d.do(readCall, hang); !errors.Is(err, dc.Unavailable) || time.Since(began) > 2*time.Second {
			t.Errorf("a read has ended after %v with %v", time.Since(began), err)
		}
		had := s.expect(s.a, DiskOK).Blocks
		if s.put(20); s.expect(s.a, DiskOK).Blocks != had {
			t.Error("the slow disk has got blocks")
		}
		if err := d.do(patientCall, hang); !errors.Is(err, dc.Unavailable) {
			t.Error(err)
		}
		s.expect(s.a, DiskHung)
		s.must(s.Sync())
		close(thaw)
		time.Sleep(time.Minute)
		if s.expect(s.a, DiskOK); s.missing() > 0 {
			t.Errorf("%d blocks are missing", s.missing())
		}
	})
}

func TestPutsOfOneBlockAtOnceLeaveOneCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSet(t)
		time.Sleep(time.Minute)
		for range 40 {
			b := file.BlockPut{Block: s.NewID(), Data: []byte("twice")}
			for range 2 { // both have found it absent
				_, err := s.place(b)
				s.must(err)
			}
		}
		if time.Sleep(time.Minute); s.Stats().Blocks != 40 {
			t.Errorf("there are %d copies of 40 blocks", s.Stats().Blocks)
		}
	})
}

func TestADamagedListForgetsNoDisk(t *testing.T) {
	s := newTestSet(t)
	text, err := os.ReadFile(s.listPath())
	s.must(err)
	s.must(os.WriteFile(s.listPath(), bytes.Replace(text, []byte(`"disks"`), []byte(`"dishs"`), 1), 0o600))
	if _, err := loadList(s.listPath()); !errors.Is(err, dc.Corrupt) {
		t.Errorf("got %v", err)
	}
}

func TestOtherDisksStayEmptyUntilTheyAreAllowed(t *testing.T) {
	top := t.TempDir()
	s, err := OpenSet(SetConfig{
		Config: Config{Dir: top + "/node/blocks", ReserveBytes: 1}, Disks: []string{top + "/a"},
		Allowed: func() error { return dc.Unsupported },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 40 {
		if err := s.PutOwn(s.NewID(), 1, []byte("x"), nil); err != nil {
			t.Fatal(err)
		}
	}
	if got := s.Home().Stats().Blocks; got != 40 || s.Drain(top+"/node", true) == nil {
		t.Errorf("the node's own disk has %d of 40 blocks, or can be drained", got)
	}
}
