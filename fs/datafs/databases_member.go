package datafs

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/turns"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A member is one connection's part in a database.
type member struct {
	view   *FS
	index  *inode
	pages  *connPages
	engine dbindex.Engine
	name   string
	owner  uint64 // of its locks
	tag    dbindex.Tag

	life context.Context
	end  context.CancelFunc

	step   chan struct{} // holds a token while a turn begins or ends, and guards the next two
	losses uint64        // losses.Count when the turn began
	fullAt time.Time     // when keepTurn last locked fullByte

	toldSize atomic.Int64 // the kernel's size of the index is at least this

	mu      sync.Mutex
	turns   turns.Member
	dropped chan struct{} // closed at the end of the drop for which faults wait; nil outside such drops
}

// savedMember is a member for the next daemon.
type savedMember struct {
	Engine, Owner               uint64
	Name                        []byte
	Tag                         uint32     `json:",omitempty"`
	HasTurn, OnlyReads, Damaged bool       `json:",omitempty"`
	Mutexes                     mutexState `json:",omitzero"`
	Opaque                      bool       `json:",omitempty"`
}

// mutexState is turns.Mutexes for the next daemon.
type mutexState struct {
	Own     dbindex.Mutexes `json:",omitempty"`
	Remote  dbindex.Mutexes `json:",omitempty"`
	Waiters dbindex.Mutexes `json:",omitempty"`
}

func (h *handle) newMember(s savedMember) *member {
	m := &member{
		view: h.view, index: h.inode, pages: h.pages, step: make(chan struct{}, 1),
		engine: dbindex.Engine(s.Engine), name: string(s.Name), owner: s.Owner, tag: dbindex.Tag(s.Tag),
	}
	m.turns = turns.New(m.engine, turns.State{
		HasTurn: s.HasTurn, OnlyReads: s.OnlyReads, Damaged: s.Damaged, Opaque: s.Opaque,
		Mutexes: turns.Mutexes(s.Mutexes),
	})
	m.life, m.end = context.WithCancel(context.Background())
	return m
}

// report hands events to the member's state machine.
func (m *member) report(events func(*turns.Member)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	events(&m.turns)
}

// ask is report for an event that has an answer.
func ask[Answer bool | dbindex.Mutexes | turns.State | turns.Plan](m *member, event func(*turns.Member) Answer) Answer {
	m.mu.Lock()
	defer m.mu.Unlock()
	return event(&m.turns)
}

func (m *member) state() turns.State { return ask(m, (*turns.Member).State) }

// suspendMembers stops the connection's members, which keep their locks.
func (f *FS) suspendMembers() map[file.Ino]savedMember {
	saved := map[file.Ino]savedMember{}
	for _, stored := range f.members.Range {
		if m, ok := stored.(*member); ok {
			m.stop()
			s := m.state()
			saved[m.index.ino] = savedMember{
				uint64(m.engine), m.owner, []byte(m.name), uint32(m.tag), s.HasTurn, s.OnlyReads, s.Damaged,
				mutexState(s.Mutexes), s.Opaque,
			}
		}
	}
	return saved
}

// resumeMember follows the resumption of a handle that holds locks.
func (h *handle) resumeMember(service Resumer, saved map[file.Ino]savedMember) {
	s, was := saved[h.inode.ino]
	if h.noMember.Store(!was); was && service.ResumeLocks(h.inode.allOf(s.Owner, false)) {
		h.view.members.LoadOrStore(h.inode.ino, h.newMember(s))
	}
}

// stop lets no turn begin or end any more, and tells whether the member has it.
func (m *member) stop() bool {
	m.end()
	m.step <- struct{}{}
	defer func() { <-m.step }()
	return !m.lacksTurn()
}

func (m *member) lock(start, end uint64) file.Lock {
	return file.Lock{Ino: m.index.ino, Owner: m.owner, Start: start, End: end, Exclusive: true}
}

// lacksTurn tells that the kernel has no pages but those that wait for the turn, as a drop would. m may be nil.
func (m *member) lacksTurn() bool { return m != nil && !m.state().HasTurn }

// user gives a handle through which the connection has locked the index, if possible one that can write; or nil.
func (m *member) user() (user *handle) {
	m.index.mu.Lock()
	defer m.index.mu.Unlock()
	for all, h := range m.index.owners {
		better := user == nil || h.writable && (!user.writable || user.task.Ended())
		if h.view == m.view && better && m.view.cfg.Service.Holds(all) {
			user = h
		}
	}
	return user
}

// asOpener does something through h outside any request.
func (h *handle) asOpener(do func(context.Context) error) error {
	header := h.by.Header()
	header.Unique = 0
	if h.inode.unloaded.Load() {
		if err := h.load(); err != nil {
			return err
		}
	}
	ctx, stop := h.view.req.Finishing(h.by, &header)
	defer stop()
	return do(ctx)
}

// storesTo tells whether a user of the database maps another file for writing, as LMDB does with MDB_WRITEMAP.
func (m *member) storesTo(ctx context.Context, n *inode, p *connPages) bool {
	return p.MayHaveStores() && slices.ContainsFunc(m.view.heldLocks(m.index.ino), func(l file.Lock) bool {
		if l.Start != uint64(m.engine) {
			return false
		}
		maps, known := mapsShared(ctx, l.PID, n.ino, true)
		return maps || !known
	})
}

// dataNames gives the names of the database's files beside the index, the main one first.
func (m *member) dataNames() []string {
	if name, is := strings.CutSuffix(path.Base(m.name), "-shm"); is {
		return []string{name, name + "-wal"}
	} else if name, is := strings.CutSuffix(name, "-lock"); is {
		return []string{name}
	}
	return []string{"data.mdb"}
}

// mayOwn is false for a file that is known not to belong to the database.
func (m *member) mayOwn(ctx context.Context, n *inode) bool {
	return slices.ContainsFunc(m.dataNames(), func(name string) bool {
		a, err := m.view.cfg.Service.Lookup(ctx, m.index.attr().Parent, name)
		return err != nil || a.Ino == n.ino
	})
}

// dataIsElsewhere tells that the main file is a link into another directory, where otherFiles would miss it.
func (m *member) dataIsElsewhere(ctx context.Context) (bool, error) {
	dir := m.index.attr().Parent
	a, err := m.view.cfg.Service.Lookup(ctx, dir, m.dataNames()[0])
	if errors.Is(err, dc.Unavailable) {
		return false, err
	}
	return err == nil && (!a.IsRegular() || a.Nlink > 1 && a.Parent != dir), nil
}

// loadFiles waits for the files that the connection has from an earlier daemon. Until then their directories and sizes
// are unknown, so that otherFiles would leave them out.
func (m *member) loadFiles() error {
	f := m.view
	var unloaded []*handle
	f.mu.Lock()
	for _, h := range f.handles {
		if h.inode.unloaded.Load() {
			unloaded = append(unloaded, h)
		}
	}
	f.mu.Unlock()
	for _, h := range unloaded {
		if err := h.load(); errors.Is(err, dc.Unavailable) { // the next request on the handle hears of other errors
			return err
		}
	}
	return nil
}

// otherFiles gives what the connection has open in the index's directory, which includes the database and its log.
func (m *member) otherFiles() (files []*inode) {
	f, dir, open := m.view, m.index.attr().Parent, map[*inode]bool{}
	f.mu.Lock()
	for _, h := range f.handles {
		open[h.inode] = true
	}
	f.mu.Unlock()
	for n := range open {
		if n.attr().Parent == dir && f.member(n.ino) == nil {
			files = append(files, n)
		}
	}
	return files
}
