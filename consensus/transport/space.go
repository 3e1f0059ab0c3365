package transport

import (
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// A follower whose disk is full takes entries only while its group cannot commit without it. Each answer tells the
// leader about the follower's disk, and each request tells the follower whether it is needed. See
// docs/design/consensus.md#full-drives.

const (
	// backlogShare is the part of its usable bytes that a full follower may need to catch up. An entry is written to
	// the log, to Badger's log and to a table.
	backlogShare = 4
	// A voter counts as answering for answerPulses after its last answer, and as gone after gonePulses.
	answerPulses = 2
	gonePulses   = 7
	// holdPollsPerPulse is how often a message that is held back looks whether it may be sent.
	holdPollsPerPulse = 3
)

var errFull = errors.New("this node's disk is full")

// Space is the state of a node's disk. The zero value is that of a healthy one.
type Space struct {
	Full        bool   // it has reached its reserve
	UsableBytes uint64 // of the reserve, if Full
}

// Exhausted tells whether nothing can be written any more.
func (s Space) Exhausted() bool { return s.Full && s.UsableBytes == 0 }

// A Ranked is a Replica that can be unfit to lead, and knows the size of its log.
type Ranked interface {
	// Unfitness is zero for a replica that may lead, and higher the less it should.
	Unfitness() uint32
	// Fits tells whether the entries after an index take at most so many bytes.
	Fits(after, sizeBytes uint64) bool
}

// A Census is what a leader knows about the disks of the other voters.
type Census struct {
	Majority  int         // of all voters
	Healthy   []dc.NodeID // answer, and are not full
	Late      int         // are not full, and have stopped answering only a moment ago
	Full      []dc.NodeID
	Unusable  int // of the full ones, those that cannot take the entries that they lack
	CanAnswer int // answer, and can store a vote
}

// A follower is what the lane has last heard of a replica in the present term.
type follower struct {
	space   Space
	heard   time.Time
	failing bool // the last call
	tooFar  bool // its backlog does not fit on its disk
}

func (t *Transport) space() Space {
	if t.cfg.Space == nil {
		return Space{}
	}
	return t.cfg.Space()
}

// admitWrite refuses a message that would be written to a disk which has no space for it.
func (t *Transport) admitWrite(spare bool) error {
	if s := t.space(); s.Exhausted() || s.Full && spare {
		return errFull
	}
	return nil
}

// Needed tells whether the leader has offered this replica a snapshot, last, because too few others have space.
func (l *Lane) Needed() bool { return l.needed.Load() }

// BeginTerm forgets what followers have said. Until a call fails, each counts as healthy.
func (l *Lane) BeginTerm() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.followers, l.termBegan = nil, time.Now()
	l.anyFull.Store(false)
}

// AnyFull tells cheaply whether a follower has said that it is full.
func (l *Lane) AnyFull() bool { return l.anyFull.Load() }

func (l *Lane) followerLocked(n dc.NodeID) *follower {
	f := l.followers[n]
	if f == nil {
		if l.followers == nil {
			l.followers = map[dc.NodeID]*follower{}
		}
		f = &follower{heard: l.termBegan}
		l.followers[n] = f
	}
	return f
}

// noteAnswer takes in the outcome of a call to n.
func (l *Lane) noteAnswer(n dc.NodeID, reply *AppendReply, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.followerLocked(n)
	if f.failing = err != nil; f.failing {
		return
	}
	changed := f.space.Full != reply.Full
	f.heard, f.space = time.Now(), Space{reply.Full, reply.UsableBytes}
	if changed {
		full := false
		for _, other := range l.followers {
			full = full || other.space.Full
		}
		l.anyFull.Store(full)
	}
}

// Census describes the other voters. It means something only while this replica leads.
func (l *Lane) Census() Census {
	voters, pulse := l.replica.Voters(), l.t.cfg.Pulse+l.t.cfg.Gather
	c := Census{Majority: len(voters)/2 + 1}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range voters {
		if n == l.t.cfg.Node {
			continue
		}
		f := l.followerLocked(n)
		silent := time.Since(f.heard)
		answers := !f.failing && silent <= answerPulses*pulse
		if answers && !f.space.Exhausted() {
			c.CanAnswer++
		}
		switch {
		case f.space.Full:
			if c.Full = append(c.Full, n); f.space.Exhausted() || f.tooFar {
				c.Unusable++
			}
		case answers:
			c.Healthy = append(c.Healthy, n)
		case silent <= gonePulses*pulse:
			c.Late++
		}
	}
	return c
}

// Spare tells whether a majority of the voters is healthy without n.
func (l *Lane) Spare(n dc.NodeID) bool {
	if l.replica == nil {
		return false
	}
	c := l.Census()
	healthy := len(c.Healthy)
	if slices.Contains(c.Healthy, n) {
		healthy--
	}
	if !l.t.space().Full {
		healthy++
	}
	return healthy >= c.Majority
}

// awaitSpace holds back a message until the follower would take it, and tells whether the follower is spare. fits says
// whether all that it lacks fits into so many bytes. Letting the follower refuse would do as well, but Raft then waits
// up to ten seconds between attempts, and the group would stand still that long when it comes to need the follower.
func (l *Lane) awaitSpace(id raft.ServerID, term uint64, fits func(sizeBytes uint64) bool) (spare bool, err error) {
	n, _ := ParseServerID(id)
	for {
		spare = l.Spare(n)
		if l.member == nil || !l.AnyFull() {
			return spare, nil
		}
		l.mu.Lock()
		space := l.followerLocked(n).space
		l.mu.Unlock()
		tooFar := space.Full && !spare && !fits(space.UsableBytes/backlogShare)
		l.mu.Lock()
		l.followerLocked(n).tooFar = tooFar
		l.mu.Unlock()
		if !space.Full || !spare && !tooFar && !space.Exhausted() {
			return spare, nil
		}
		if _, leads := l.member.CommitIndex(term); !leads || !l.has(id, raft.Voter) && !l.has(id, raft.Nonvoter) {
			return false, raft.ErrNotLeader
		}
		if !retry.Sleep(l.ctx, l.t.cfg.Pulse/holdPollsPerPulse) {
			return false, raft.ErrTransportShutdown
		}
	}
}

// awaitSpaceForEntries is awaitSpace for an append.
func (l *Lane) awaitSpaceForEntries(id raft.ServerID, a *raft.AppendEntriesRequest) (spare bool, err error) {
	return l.awaitSpace(id, a.Term, func(sizeBytes uint64) bool {
		r, ok := l.replica.(Ranked)
		return !ok || r.Fits(a.PrevLogEntry, sizeBytes)
	})
}
