package sim

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A scene is a world whose calls and faults a test chooses. The model checks them.
type scene struct {
	*world
	opened []*process
}

// play runs a scene on a file of two pages, with several choices of the delays.
func play(t *testing.T, times uint64, script func(*scene)) {
	playWith(t, times, plan{cells: 2 * cellsPerPage}, script)
}

func playWith(t *testing.T, times uint64, p plan, script func(*scene)) {
	for seed := range times {
		synctest.Test(t, func(t *testing.T) {
			s := &scene{world: newWorld(t, p, newDice(seed))}
			s.makeFile()
			script(s)
			s.running.Wait()
			time.Sleep(recovery)
			for _, p := range s.opened {
				p.do(&call{kind: closeFile})
			}
			if err := s.checkFile(); err != nil {
				t.Fatalf("%v\n\n%v", err, s.history)
			}
		})
	}
}

func (s *scene) open(node dc.NodeID, task bool) *process {
	if task && os.Geteuid() != 0 {
		s.t.Skip("only root drops the pages of a task")
	}
	p := s.newProcess(node, task)
	p.reopen(unix.O_RDWR)
	s.opened = append(s.opened, p)
	return p
}

// begin starts faults that follow each other, and last equally long.
func (s *scene) begin(node dc.NodeID, each time.Duration, faults ...faultKind) {
	s.running.Go(func() {
		for _, fault := range faults {
			s.impose(node, fault, each)
		}
	})
	synctest.Wait()
}

// soon has a process make calls within the time that another call takes.
func (s *scene) soon(p *process, calls ...*call) {
	s.running.Go(func() {
		s.delays.sleep(4 * time.Millisecond)
		for _, c := range calls {
			p.do(c)
		}
	})
}

func at(k kind, cell int) *call { return &call{kind: k, from: cell, to: cell + 1} }

func TestStoresThatAnUnlockHasLeftInTheKernelReachOtherNodes(t *testing.T) {
	play(t, 10, func(s *scene) {
		lone := s.open(3, false)
		for _, next := range [][]*call{
			{{kind: read}},
			{{kind: lock}, {kind: read}, {kind: unlock}},
		} {
			time.Sleep(recovery) // until the other nodes' claims have ended
			stored := at(store, 0)
			for _, c := range []*call{{kind: lock}, stored, {kind: unlock}} {
				lone.do(c)
			}
			if stored.writtenBack != never {
				t.Error("the unlock has written the store back")
			}
			s.once(2, unix.O_RDONLY, next...)
		}
	})
}

func TestAReadWaitsForASlowDropOfOldPages(t *testing.T) {
	play(t, 1, func(s *scene) {
		p := s.open(3, false)
		p.do(&call{kind: read})
		p.do(at(store, 0))
		s.begin(3, dc.OpTimeout, cut, noClaims)
		s.once(2, unix.O_WRONLY, at(pwrite, cellsPerPage))
		time.Sleep(dc.OpTimeout)
		p.do(&call{kind: read})
	})
}

func TestAnOlderWriteDoesNotOutliveATruncationToThePublishedSize(t *testing.T) {
	play(t, 1, func(s *scene) {
		s.open(3, false).do(at(pwrite, s.plan.cells))
		s.begin(3, dc.OpTimeout, cut)
		s.once(2, unix.O_WRONLY, &call{kind: truncate, size: s.plan.cells})
	})
}

func TestAnUnansweredCommitIsNoConflictWhenAnotherFollowsIt(t *testing.T) {
	play(t, 1, func(s *scene) {
		p := s.open(3, false)
		p.do(at(pwrite, 0))
		s.begin(3, dc.OpTimeout, lostReplies, cut)
		p.do(&call{kind: fsync})
		s.once(2, unix.O_WRONLY, at(pwrite, 1))
	})
}

func TestAPageDoesNotUndoATruncationThatIsUnderWay(t *testing.T) {
	for name, node := range map[string]dc.NodeID{"on its node": 3, "on another node": 2} {
		t.Run(name, func(t *testing.T) {
			play(t, 10, func(s *scene) {
				mapper, other := s.open(3, false), s.open(node, node == 3)
				mapper.do(&call{kind: read})
				s.begin(3, time.Second/10, silence) // the truncation waits for its lease
				s.soon(mapper, at(store, 0), &call{kind: fsync})
				s.soon(other, &call{kind: truncate, size: 1})
			})
		})
	}
}

func TestATruncationCutsThePagesAlsoIfTheFileHasGrownAgain(t *testing.T) {
	play(t, 3, func(s *scene) {
		other, mapper := s.open(2, false), s.open(3, false)
		mapper.do(at(store, 2))
		s.begin(3, time.Second/2, lostReplies)
		s.soon(mapper, &call{kind: truncate, size: 1})
		time.Sleep(time.Second / 10)
		s.soon(other, &call{kind: truncate, size: cellsPerPage})
	})
}

func TestAFileThatIsOpenedAgainDuringARecallKeepsItsStores(t *testing.T) {
	play(t, 1, func(s *scene) {
		s.kernels["n3"].afterDrop = 200 * time.Millisecond
		mapper := s.open(3, false)
		mapper.do(&call{kind: read})
		s.running.Go(func() { s.once(2, unix.O_WRONLY, at(pwrite, 1)) })
		time.Sleep(50 * time.Millisecond)
		mapper.do(&call{kind: closeFile})
		time.Sleep(50 * time.Millisecond)
		mapper.reopen(unix.O_RDWR)
		mapper.do(at(store, 2))
	})
}

func TestAConnectionsOwnWriteIsNoClashOfStores(t *testing.T) {
	play(t, 1, func(s *scene) {
		s.kernels["n3"].beforeDrop.Store(int64(150 * time.Millisecond))
		s.kernels["n3t"].afterDrop = 100 * time.Millisecond
		host, task := s.open(3, false), s.open(3, true)
		host.do(at(store, 0))
		task.do(at(store, 1))
		s.running.Go(func() { host.do(at(pwrite, 2)) })
		time.Sleep(50 * time.Millisecond)
		task.do(at(store, cellsPerPage)) // so the write waits for a second drop, after it is buffered
	})
}

// A kernel writes no page back during a truncation, and each of the two waits for the other's pages.
func TestTruncationsOnTwoNodesLoseNoStores(t *testing.T) {
	play(t, 10, func(s *scene) {
		other, mapper := s.open(2, false), s.open(3, false)
		other.do(at(store, 0))
		mapper.do(at(pwrite, 1))
		mapper.do(at(store, 2))
		for _, p := range []*process{other, mapper} {
			s.running.Go(func() { p.do(&call{kind: truncate, size: s.plan.cells + 1}) })
		}
		s.once(1, unix.O_WRONLY, at(pwrite, 3))
	})
}

func TestAPageThatIsWrittenBackLateDoesNotUndoATruncation(t *testing.T) {
	play(t, 1, func(s *scene) {
		mapper := s.open(3, false)
		mapper.do(at(store, cellsPerPage))
		s.kernels["n3"].beforeDrop.Store(int64(5 * time.Second))
		s.once(2, unix.O_WRONLY, &call{kind: truncate, size: 1})
	})
}
