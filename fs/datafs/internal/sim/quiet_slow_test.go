package sim

import (
	"context"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// In these scenes the reader's node is slow, but keeps its leases.

// realLease is that of a daemon.
const realLease = 2 * time.Second

func (s *scene) overwrite() { s.once(2, unix.O_WRONLY, at(pwrite, 0)) }

func TestAChangeWaitsForTheSlowClaimOrDropOfAQuietFile(t *testing.T) {
	for name, slow := range map[string]struct{ claim, drop time.Duration }{
		"the claim comes first": {400 * time.Millisecond, 1900 * time.Millisecond},
		"the drop comes first":  {dc.OpTimeout, 1200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			playQuietWithLease(t, realLease, func(s *scene, reader *process) {
				s.links[3].delay("Claim", slow.claim)
				reader.beforeDrop.Store(int64(slow.drop))
				s.overwrite()
				reader.do(splice())
				s.links[3].delay("Claim", 0)
			})
		})
	}
}

func TestAChangeWaitsForASlowDropUnderAClaim(t *testing.T) {
	playQuietWithLease(t, realLease, func(s *scene, reader *process) {
		time.Sleep(time.Second) // it is claimed at the next look
		reader.beforeDrop.Store(int64(1500 * time.Millisecond))
		s.overwrite()
		reader.do(splice())
	})
}

func TestANodeThatCanNeitherClaimNorDropHoldsAChangeUpForALease(t *testing.T) {
	for name, claim := range map[string]time.Duration{"without a claim": dc.OpTimeout, "under a claim": 0} {
		t.Run(name, func(t *testing.T) {
			playQuietWithLease(t, realLease, func(s *scene, reader *process) {
				s.links[3].delay("Claim", claim)
				reader.beforeDrop.Store(int64(2 * realLease))
				began := time.Now()
				s.overwrite()
				if took := time.Since(began); took > realLease+time.Second/10 {
					s.t.Errorf("the change took %v, want a lease of %v", took, realLease)
				}
				s.links[3].delay("Claim", 0)
				reader.beforeDrop.Store(0)
				reader.do(&call{kind: read})
			})
		})
	}
}

// The leader ends the leases of a stream as soon as another replaces it.
func TestAQuietFileIsClaimedBeforeItsLeaseStreamIsReplaced(t *testing.T) {
	playQuietWithLease(t, realLease, func(s *scene, reader *process) {
		s.links[3].delay("Claim", 100*time.Millisecond)
		s.links[3].delay("SetAttr", time.Second)
		ctx, cancel := context.WithTimeout(dc.WithPrincipal(s.t.Context(), dc.System(3)), time.Millisecond)
		defer cancel()
		// An unknown outcome makes the node give its stream up.
		if _, err := s.daemons[3].service.SetAttr(ctx, s.scanned, file.SetAttr{Mode: new(uint32(0o644))}); err == nil {
			s.t.Fatal("the change of another file has an answer")
		}
		s.grow(2)
		reader.do(splice())
	})
}

// The node has not heard what the change was when its claim comes.
func TestDroppedPagesOfAQuietFileAreNotFilledFromOldContent(t *testing.T) {
	playQuietWithLease(t, realLease, func(s *scene, reader *process) {
		s.links[3].delay("Claim", dc.OpTimeout)
		s.links[3].delay("Stat", 1800*time.Millisecond)
		s.overwrite()
		s.links[3].delay("Claim", 0)
		time.Sleep(time.Second) // one look claims the file, and the next finds the claim
		reader.do(splice())
		s.links[3].delay("Stat", 0)
	})
}

// A lease need not come with the new content, so only a claim covers the new pages.
func TestDroppedPagesOfAQuietFileAreFilledUnderAClaim(t *testing.T) {
	playQuietWithLease(t, realLease, func(s *scene, reader *process) {
		s.links[3].delay("Claim", 600*time.Millisecond)
		s.links[3].delay("Stat", 100*time.Millisecond) // so that the node has no lease yet
		s.overwrite()
		reader.do(splice())
		if modes, _, _ := s.daemons[3].service.Claimed(reader.ino); modes&file.ClaimCache == 0 {
			s.t.Error("the kernel has got pages without a claim")
		}
	})
}

// A stallingService holds one open up for world.openStall after that has found the file's lease, when it looks for
// write-back in the root.
type stallingService struct {
	*writeback.Cache
	world *world
}

func (s stallingService) Leased(ino file.Ino) (file.Attr, time.Duration) {
	if ino == file.Root {
		time.Sleep(time.Duration(s.world.openStall.Swap(0)))
	}
	return s.Cache.Leased(ino)
}

// The revocation finds only the pages of the connection that has the file open.
func TestAnOpenThatARevocationOvertakesKeepsNoPages(t *testing.T) {
	playQuietWithLease(t, realLease, func(s *scene, reader *process) {
		late := s.newProcess(3, reader.name == kernelName(3, false))
		s.opened = append(s.opened, late)
		if !late.scanTwice() {
			s.t.Fatal("the other connection bypasses the pages")
		}
		s.links[3].delay("Claim", dc.OpTimeout)
		s.links[3].delay("Stat", 1800*time.Millisecond)
		s.openStall.Store(int64(300 * time.Millisecond))
		opened := make(chan struct{})
		go func() { defer close(opened); late.reopen(unix.O_RDONLY) }()
		time.Sleep(10 * time.Millisecond)
		s.overwrite()
		if <-opened; late.file.direct {
			s.t.Fatal("the late open bypasses the pages")
		}
		late.do(splice())
		s.links[3].delay("Claim", 0)
		s.links[3].delay("Stat", 0)
	})
}
