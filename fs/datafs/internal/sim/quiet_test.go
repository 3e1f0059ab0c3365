package sim

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/pagecache"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	quietSeeds = 150
	// quietTime is enough for a file to become quiet, and for the claims on it to end.
	quietTime = 3 * time.Second
	// releaseTime is enough for the release that follows a close.
	releaseTime = 2 * time.Millisecond
)

// Processes that read file after file use the file between the changes of others.
func TestQuietFilesUnderFaults(t *testing.T) {
	needRoot(t)
	search(t, quietSeeds, func(t *testing.T, seed uint64) {
		d := newDice(seed)
		p := newPlan(d)
		p.disk, p.quiet, p.steps, p.pause = false, true, 12, pick(d, 8*time.Second, 20*time.Second)
		p.roles = p.roles[:1+d.below(2)]
		w := newWorld(t, p, d)
		w.makeFile()
		for _, r := range p.roles {
			writer, d := w.newProcess(dc.NodeID(1+d.below(nodes)), r.task), d.split()
			w.running.Go(func() { writer.visit(d, r) })
		}
		for range 2 {
			reader, d := w.newProcess(pick[dc.NodeID](d, 3, 3, 2), d.oneIn(2)), d.split()
			w.running.Go(func() { reader.scanOften(d) })
		}
		w.withFaults(d, 3)
		if err := w.checkFile(); err != nil {
			t.Errorf("%v\n\nplan: %+v\n%vrepeat it with DC_SIM_SEED=%d and -count 20", err, p, w.history, seed)
		}
	})
}

func needRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root gives cached handles")
	}
}

// visit is run in short bursts, between which the file is closed.
func (p *process) visit(d *dice, r role) {
	for range p.plan.steps / 2 {
		d.sleep(p.plan.pause)
		p.runSteps(d, r, 2, func(d *dice) { d.sleep(20 * time.Millisecond) })
	}
}

// scanOften keeps the file open for about as long as the lease stands for the claim. splice(2) may show old pages
// during a fault, so it is used only without any.
func (p *process) scanOften(d *dice) {
	for range 2 * p.plan.steps {
		d.sleep(p.plan.pause / 8)
		p.scanOnce()
		p.reopen(unix.O_RDONLY)
		for range 3 {
			p.do(&call{kind: read, splices: len(p.plan.outages) == 0 && p.file != nil && !p.file.direct && d.oneIn(2)})
			d.sleep(pick(d, time.Millisecond, 300*time.Millisecond, time.Second))
		}
		p.do(&call{kind: closeFile})
	}
}

// scanOnce reads the file as one of many, and tells whether that has used the pages.
func (p *process) scanOnce() (quiet bool) {
	p.scan()
	p.reopen(unix.O_RDONLY)
	quiet = p.file != nil && !p.file.direct
	p.do(&call{kind: read})
	p.do(&call{kind: closeFile})
	time.Sleep(releaseTime)
	return quiet
}

// scanTwice tells whether the second time has.
func (p *process) scanTwice() (quiet bool) {
	p.scanOnce()
	return p.scanOnce()
}

// scan opens and closes another file until the process counts as scanning.
func (p *process) scan() {
	k := p.connection.file(p.scanned)
	for range pagecache.ScanFrom {
		k.enter(func() fuse.Status {
			d, st := k.open(firstPID+uint32(p.number), unix.O_RDONLY)
			if st.Ok() {
				st = d.close()
			}
			return st
		})
	}
	time.Sleep(releaseTime)
}

// playQuiet runs a scene in which a process of node 3 has just read the file through a quiet handle.
func playQuiet(t *testing.T, script func(s *scene, reader *process)) {
	playQuietWithLease(t, 0, script)
}

func playQuietWithLease(t *testing.T, lease time.Duration, script func(s *scene, reader *process)) {
	needRoot(t)
	for name, task := range map[string]bool{"host": false, "task": true} {
		t.Run(name, func(t *testing.T) {
			playWith(t, 3, plan{cells: cellsPerPage + 1, quiet: true, lease: lease}, func(s *scene) {
				reader := s.newProcess(3, task)
				s.opened = append(s.opened, reader)
				for range 3 { // the second fills the pages
					reader.do(&call{kind: closeFile})
					time.Sleep(quietTime)
					reader.scan()
					reader.reopen(unix.O_RDONLY)
					reader.do(&call{kind: read})
				}
				if reader.file.direct {
					t.Fatal("the reader bypasses the pages")
				}
				script(s, reader)
			})
		})
	}
}

// grow overwrites a cell, and adds one.
func (s *scene) grow(node dc.NodeID) {
	s.once(node, unix.O_WRONLY, at(pwrite, 0), at(pwrite, s.plan.cells))
}

// writeInTask changes the file on the reader's node, through a handle that needs no claim for pages.
func (s *scene) writeInTask() {
	writer := s.newProcess(3, true)
	writer.reopen(unix.O_WRONLY)
	writer.do(at(pwrite, 1))
	writer.do(&call{kind: closeFile})
}

func (k *kernel) dropCount() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.drops
}

func splice() *call { return &call{kind: read, splices: true} }

func TestAQuietFileThatStaysOpenNeedsNoDrop(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		time.Sleep(time.Minute)
		reader.do(splice())
		if drops := reader.dropCount(); drops != 0 {
			s.t.Errorf("%d drops, want none", drops)
		}
	})
}

func TestSpliceOfAQuietFileSeesAChangeAfterTheLeaseHasEnded(t *testing.T) {
	for name, before := range map[string]func(*scene){
		"by that change":            func(*scene) {},
		"by a change of its node":   (*scene).writeInTask,
		"by a change of the leader": func(s *scene) { s.impose(3, newLeader, time.Millisecond) },
		"by its expiry": func(s *scene) {
			s.impose(3, silence, quietTime)
			time.Sleep(quietTime)
		},
	} {
		t.Run(name, func(t *testing.T) {
			playQuiet(t, func(s *scene, reader *process) {
				before(s)
				reader.do(splice())
				s.grow(2)
				reader.do(splice())
			})
		})
	}
}

func TestThePagesOfAQuietFileGoIfItsClaimDoesNotCome(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		s.begin(3, dc.OpTimeout, noClaims)
		s.once(2, unix.O_WRONLY, at(pwrite, 0))
		reader.do(splice())
	})
}

func TestThePagesOfAQuietFileGoIfItsNodeIsCutOff(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		s.begin(3, dc.OpTimeout, cut)
		time.Sleep(time.Second) // the lease lasts longer
		if reader.dropCount() == 0 {
			s.t.Error("the kernel still has its pages")
		}
	})
}

// The next change may come before the node's next look at its open files.
func TestAQuietFileIsClaimedAtOnceIfNoRevocationMayCome(t *testing.T) {
	for name, event := range map[string]func(*scene){
		"a change of its node": func(s *scene) { s.opened[0].do(&call{kind: truncate, size: 1}) },
		"a change of the leader": func(s *scene) {
			s.impose(3, newLeader, time.Millisecond)
			time.Sleep(200 * time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			playQuiet(t, func(s *scene, reader *process) {
				claimed := func() bool {
					modes, _, _ := s.daemons[3].service.Claimed(reader.ino)
					return modes&file.ClaimCache != 0
				}
				before := claimed()
				if event(s); before || !claimed() {
					s.t.Errorf("claimed is %v before and %v after, want false and true", before, claimed())
				}
			})
		})
	}
}

func TestAQuietHandleOutlivesARestart(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		s.running.Go(func() { s.restart(3, quietTime) })
		time.Sleep(time.Second)
		s.once(2, unix.O_WRONLY, at(pwrite, 1))
		reader.do(&call{kind: read})
		s.running.Wait()
		time.Sleep(time.Second)
		s.grow(2)
		reader.do(splice())
	})
}

func TestScansBypassThePagesOfAFileThatHasJustChanged(t *testing.T) {
	needRoot(t)
	playWith(t, 1, plan{cells: 1, quiet: true}, func(s *scene) {
		reader := s.newProcess(3, false)
		if reader.scanTwice() {
			t.Error("a scan has used the pages")
		}
	})
}

func TestAFileThatAScanHasHeldOpenIsNotQuietAtItsNextOpen(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		time.Sleep(time.Second)
		reader.do(&call{kind: closeFile})
		if first, second := reader.scanOnce(), reader.scanOnce(); first || !second {
			s.t.Errorf("the next scans use the pages: %v, %v; want false, true", first, second)
		}
	})
}

func TestScansRestAfterAChangeHasWaitedForOne(t *testing.T) {
	playQuiet(t, func(s *scene, reader *process) {
		s.grow(2)
		reader.do(&call{kind: closeFile})
		time.Sleep(quietTime)
		during := reader.scanTwice()
		time.Sleep(pagecache.ScanRest)
		if after := reader.scanTwice(); during || !after {
			s.t.Errorf("scans use the pages: %v during the rest, %v after it; want false, true", during, after)
		}
	})
}

// A follower such as tail -f has opened no other files. A scan that passes must not make changes wait for it either.
func TestAFollowerOfAQuietFileCostsAWriterFewDrops(t *testing.T) {
	needRoot(t)
	playWith(t, 1, plan{cells: 1, appends: true, steps: 100, roles: make([]role, 1), quiet: true}, func(s *scene) {
		time.Sleep(quietTime)
		follower, scanner, writer := s.newProcess(3, false), s.newProcess(3, false), s.newProcess(3, true)
		s.opened = append(s.opened, follower, writer)
		scanner.scanOnce()
		follower.reopen(unix.O_RDONLY)
		scanner.scanOnce()
		writer.reopen(unix.O_RDWR | unix.O_APPEND)
		synctest.Wait()
		for range s.plan.steps {
			writer.do(&call{kind: appendTo, to: 1})
			follower.do(&call{kind: read})
		}
		if drops, most := follower.dropCount(), 2*int(pagecache.ForCommits); drops > most {
			t.Errorf("%d drops, want at most %d", drops, most)
		}
	})
}
