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
	for seed := range times {
		synctest.Test(t, func(t *testing.T) {
			s := &scene{world: newWorld(t, plan{cells: 2 * cellsPerPage}, newDice(seed))}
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
