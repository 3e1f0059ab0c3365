package copies

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const pause = 300 * time.Millisecond

// values follow each other: longer, as long, shorter. Each byte stands for a page.
var values = []string{"aa", "bbb", "ccc", "dd"}

// A world is one value, a model of the kernel, and processes with one thread and at most one descriptor.
type world struct {
	version   int
	now       time.Time
	unique    uint64
	usual     *inode
	inodes    []*inode
	processes []*process
	renewals  int  // that have had Actions
	oneInode  bool // no open gets another inode, as under Landlock
	blind     bool // the offsets of descriptors show nothing
	wrong     string
}

// An inode has the state of the package, and beside it what the kernel really has.
type inode struct {
	Inode
	size, modified int64
	changes        int // fuse_inode.attr_version
	pages          map[int64]byte
}

// An answer has attributes that a thread has not applied yet.
type answer struct {
	inode   *inode
	stamp   Stamp
	changes int // when the request began
}

type process struct {
	*world
	thread uint32
	inode  *inode
	user   *User

	// A stat lasts until the thread has performed the Actions and applied the answer.
	answer  *answer
	actions Actions
	shown   int // the version of the last stat or open
	stated  bool
	refused bool // that stat has spared the copy of another process

	got      string // by the copy that is under way
	renewals int    // of the world, at the last stat or open
	inCopy   bool   // the copy has begun as a user of the inode's
	partial  bool   // its last copy has not reached the end, and may have been given up
}

func newWorld(processes int) *world {
	w := &world{now: time.Unix(1000, 0)}
	w.usual = w.newInode()
	for i := range processes {
		w.processes = append(w.processes, &process{world: w, thread: uint32(i + 1)})
	}
	return w
}

func (w *world) failf(format string, args ...any) {
	if w.wrong == "" {
		w.wrong = fmt.Sprintf(format, args...)
	}
}

func (w *world) value() string { return values[w.version%len(values)] }

func (w *world) stamp() Stamp {
	return Stamp{Size: int64(len(w.value())), Modified: int64(w.version + 1)}
}

func (w *world) newInode() *inode {
	w.inodes = append(w.inodes, &inode{pages: map[int64]byte{}})
	return w.inodes[len(w.inodes)-1]
}

func (w *world) isRenewing() bool {
	return slices.ContainsFunc(w.processes, func(p *process) bool { return p.actions.DropPages })
}

func (a *answer) apply() {
	k := a.inode
	if a.changes != k.changes {
		return
	}
	if k.size != a.stamp.Size || k.modified != a.stamp.Modified {
		clear(k.pages)
	}
	k.size, k.modified = a.stamp.Size, a.stamp.Modified
	k.changes++
}

func (p *process) request() Request {
	p.unique++
	return Request{Thread: p.thread, Unique: p.unique, At: p.now}
}

func (p *process) perform(k *inode, a Actions) {
	if a.EvictPages {
		clear(k.pages)
		k.changes++
	}
	if a.DropPages {
		clear(k.pages)
		k.size = max(k.size, a.GrowTo)
		k.changes++
		k.Done(p.now, true)
	}
}

// lookUp gives the inode of the name.
func (p *process) lookUp(alone bool) *inode {
	k, r := p.usual, p.request()
	a := answer{k, p.stamp(), k.changes}
	if !alone {
		p.perform(k, k.Look(r, a.stamp))
	}
	if alone || !k.LookUp(r, a.stamp) {
		k = p.newInode()
		a.inode, a.changes = k, 0
		k.LookUp(r, a.stamp)
	}
	a.apply()
	return k
}

func (p *process) getAttr(k *inode) (*answer, Question) {
	a, r := &answer{k, p.stamp(), k.changes}, p.request()
	st, actions := k.BeginStat(r, a.stamp, false)
	p.perform(k, actions)
	if k.EndStat(r, st) == Hide {
		k.changes++
	}
	return a, Question{Request: r, Stamp: a.stamp, ByName: st.ByName}
}

func (p *process) open() {
	for _, again := range []bool{false, true} {
		p.inode = p.lookUp(again)
		a, _ := p.getAttr(p.inode)
		a.apply()
		p.user = p.inode.Open(p.request(), Mode{MayRefuse: p.inode == p.usual && !p.oneInode})
		if p.user != nil {
			break
		}
	}
	for _, other := range p.processes {
		if other != p && other.inode == p.inode && other.got != "" && !p.oneInode && other.user.lastPager != 0 {
			p.failf("rule 4: an open gets the inode of another process's copy")
		}
	}
	p.user.SetWhole()
	clear(p.inode.pages)
	p.shown, p.stated, p.renewals = p.version, false, p.world.renewals
}

func (p *process) close() {
	p.user.Flush(p.request())
	p.perform(p.inode, p.user.Release())
	p.inode, p.user, p.got, p.partial = nil, nil, "", false
}

func (p *process) read() {
	p.perform(p.inode, p.user.Read(p.request()))
	p.got = ""
}

// beginStat goes as far as the Actions of a renewal. It lets the time pass for which that waits.
func (p *process) beginStat() {
	var q Question
	p.answer, q = p.getAttr(p.lookUp(false))
	p.shown, p.stated, p.got, p.refused = p.version, true, "", false
	for _, k := range p.inodes {
		asker := Process{Threads: []uint32{p.thread}, Sights: map[uint32]Sight{}}
		for _, thread := range k.Others(asker) {
			if !p.blind {
				asker.Sights[thread] = Sight{Offsets: []int64{int64(len(p.processes[thread-1].got))}}
			}
		}
		actions, wait := k.Renew(q, asker, pause)
		if wait {
			p.finishRenewals()
			p.now = p.now.Add(pause)
			q.At = p.now
			actions, wait = k.Renew(q, asker, pause)
		}
		if wait {
			p.failf("the stat waits for longer than the pause")
		}
		if actions.DropPages && k != p.inode {
			p.failf("rule 2: the stat renews an inode of which the process has no descriptor")
		}
		if actions.DropPages {
			p.actions = actions
			p.world.renewals++
		}
		if actions.EvictPages {
			p.spare(k, actions)
		}
	}
	p.renewals = p.world.renewals
}

func (p *process) spare(k *inode, a Actions) {
	p.perform(k, a)
	p.refused = true
	midway := func(other *process) bool { return other != p && other.inode == k && other.partial }
	if !slices.ContainsFunc(p.processes, midway) {
		p.failf("rule 3: the stat spares a copy that nobody has begun")
	}
	if got, ok := p.page(0); ok {
		p.failf("rule 4: the process is served %q of a copy that it has spared", got)
	}
}

func (w *world) finishRenewals() {
	for _, p := range w.processes {
		p.perform(p.inode, p.actions)
		p.actions = Actions{}
	}
}

func (p *process) endStat() {
	p.perform(p.inode, p.actions)
	p.answer.apply()
	p.answer, p.actions = nil, Actions{}
}

// page is sendfile(2) of one page. It gives "" at the end of the file.
func (p *process) page(offset int64) (_ string, ok bool) {
	k := p.inode
	if _, cached := k.pages[offset]; !cached && offset < k.size {
		r := p.request()
		content, refusal := p.user.Pages(r, offset, offset+1)
		if refusal == NoCopy {
			p.user.BeginCopy(p.now, Version{Content: []byte(p.value()), Before: p.user.State().Told, Public: true})
			content, refusal = p.user.PagesAgain(r, offset, offset+1)
		}
		if refusal == NoCopy && p.inCopy && offset > 0 {
			p.failf("rule 4: a copy that has begun with %q is told to go on with read(2)", p.got)
		}
		if refusal != Served {
			return "", false
		}
		if p.inCopy && offset > 0 && content[0] != p.got[0] {
			p.failf("rule 4: a copy that has begun with %q is served a page of %q", p.got, content)
		}
		if offset < int64(len(content)) {
			k.pages[offset] = content[offset]
		} else {
			k.size = int64(len(content)) // fuse_short_read
		}
	}
	if offset >= k.size {
		return "", true
	}
	return string(k.pages[offset]), true
}

// mustSucceed tells whether rule 3 applies.
func (p *process) mustSucceed() bool {
	return p.stated && p.shown == p.version && !p.isRenewing() && !p.refused
}

func (p *process) beginCopy() {
	got, ok := p.page(0)
	p.partial = p.partial || ok
	p.got, p.inCopy = got, p.inode.copy != nil && slices.Contains(p.inode.copy.users, p.user)
	if p.mustSucceed() && (!ok || !strings.HasPrefix(p.value(), got) || got == "") {
		p.failf("rule 3: the copy after a stat of %q begins with %q, %v", p.value(), got, ok)
	}
}

func (p *process) endCopy() {
	defer func() { p.got = "" }()
	must := p.mustSucceed() && p.got[0] == p.value()[0]
	protected := p.inCopy && (!p.blind || p.renewals == p.world.renewals)
	for {
		part, ok := p.page(int64(len(p.got)))
		// A user whose copy a renewal has ended may have begun again unseen.
		if !ok && (must || protected && !p.refused && p.user.cut == nil) {
			p.failf("rules 2 and 3: the copy fails after %q, and the value is %q", p.got, p.value())
		}
		if !ok {
			return
		}
		if part == "" {
			p.partial = false
			break
		}
		p.got += part
	}
	if must && p.got != p.value() || protected && !slices.Contains(values, p.got) {
		p.failf("rules 1 to 3: the copy gives %q, and the value is %q", p.got, p.value())
	}
}

func (w *world) checkPages() {
	for _, k := range w.inodes {
		for _, b := range k.pages {
			for _, other := range k.pages {
				if b != other {
					w.failf("rule 1: an inode has pages of two versions, %c and %c", b, other)
				}
			}
		}
	}
}
