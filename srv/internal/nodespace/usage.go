package nodespace

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	// maxEntries is how many names of one part are looked at. Of a larger part, a lower bound is shown.
	maxEntries = 100_000
	scanEvery  = time.Minute // at most, and only while somebody asks
	scanWait   = time.Second // after that, the caller gets the result of the last scan
	shownParts = 3
)

// A part is some of the node's directories, and what makes them smaller.
type part struct {
	name   string
	dirs   []string
	action string
}

// parts has the directories that can be large. Others are left alone, since one may be a mount point of /dc.
var parts = []part{
	{"blocks of files", []string{"blocks"}, "delete files or snapshots in /dc/data, and empty its trash"},
	{"replicas", []string{"groups", "log"}, "delete rows, messages or files"},
	{"images of running tasks", []string{"images"}, "stop or move tasks that have large images"},
	{"files and cores of tasks", []string{"tasks"}, "delete cores, stop tasks that write much, or give them `disk`"},
	{"local volumes", []string{"volumes"}, "see `dcctl volume ls`, and remove or shrink local volumes"},
	{"logs", []string{"syslog", "audit"}, "keep less in /dc/log/.dc/ctl"},
	{"metrics", []string{"metrics", "alerting"}, "lower `dcd run --metrics-retention`"},
	{"quarantined replicas", []string{"aside"}, "delete aside/ in the node's directory"},
	{"the ballast", []string{"ballast"}, ""},
}

var others = part{name: "other files", action: "delete files of other programs on that filesystem"}

// A Usage finds out what takes the space of a node's drive. It is safe for concurrent use.
type Usage struct {
	dir        string
	caches     *Caches
	maxEntries int
	wake       chan struct{}

	mu      sync.Mutex
	known   map[string]func() int64 // by directory
	last    []use                   // the largest first
	lastAt  time.Time
	scanned chan struct{} // closed at the end of the next scan
}

type use struct {
	part
	bytes int64
	bound string // "at least " or ""
}

// NewUsage makes the Usage of a node's directory. The caller must call Run.
func NewUsage(dir string, caches *Caches) *Usage {
	return &Usage{
		dir: dir, caches: caches, maxEntries: maxEntries, wake: make(chan struct{}, 1),
		known: map[string]func() int64{}, scanned: make(chan struct{}),
	}
}

// Know gives the size of a directory whose owner keeps count, which then is not walked.
func (u *Usage) Know(dir string, bytes func() int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.known[dir] = bytes
}

// Run scans when Describe asks for that, until ctx ends.
func (u *Usage) Run(ctx context.Context) {
	for {
		select {
		case <-u.wake:
		case <-ctx.Done():
			return
		}
		uses := u.scan(ctx)
		u.mu.Lock()
		close(u.scanned)
		u.last, u.lastAt, u.scanned = uses, time.Now(), make(chan struct{})
		select {
		case <-u.wake: // it came during this scan
		default:
		}
		u.mu.Unlock()
	}
}

// Describe names the largest users of the space, and says what to do about the first. Both are empty if nothing is
// known, as for a nil Usage. It waits at most scanWait, also if the drive hangs.
func (u *Usage) Describe() (users, action string) {
	if u == nil {
		return "", ""
	}
	u.awaitScan()
	u.mu.Lock()
	defer u.mu.Unlock()
	var words []string
	for _, use := range u.last[:min(len(u.last), shownParts)] {
		words = append(words, fmt.Sprintf("%s take %s%d MiB", use.name, use.bound, use.bytes/dc.MiB))
		action = cmp.Or(action, use.action)
	}
	return strings.Join(words, ", "), action
}

func (u *Usage) awaitScan() {
	u.mu.Lock()
	scanned, fresh := u.scanned, time.Since(u.lastAt) < scanEvery
	if !fresh {
		select {
		case u.wake <- struct{}{}:
		default:
		}
	}
	u.mu.Unlock()
	if fresh {
		return
	}
	select {
	case <-scanned:
	case <-time.After(scanWait):
	}
}

// scan leaves out the caches, which count as free, and parts below a MiB.
func (u *Usage) scan(ctx context.Context) (uses []use) {
	var drive unix.Statfs_t
	var top unix.Stat_t
	if unix.Statfs(u.dir, &drive) != nil || unix.Stat(u.dir, &top) != nil {
		return nil
	}
	cached, _ := u.caches.Reclaimable()
	rest := use{part: others, bytes: int64(drive.Blocks-drive.Bfree)*int64(drive.Bsize) - cached}
	var unfinished []int
	for _, p := range parts {
		w := &walk{stop: ctx.Done(), dev: uint64(top.Dev), left: u.maxEntries, linked: map[uint64]bool{}}
		for _, dir := range p.dirs {
			u.mu.Lock()
			known := u.known[dir]
			u.mu.Unlock()
			w.top(u.dir, dir, known)
		}
		if rest.bytes -= w.bytes; w.unfinished {
			unfinished = append(unfinished, len(uses))
		}
		uses = append(uses, use{part: p, bytes: w.bytes})
	}
	for _, i := range unfinished { // the rest may be theirs
		uses[i].bound = "at least "
		rest.name, rest.action = "more "+uses[i].name+" or "+rest.name, uses[i].action+", or "+rest.action
	}
	uses = slices.DeleteFunc(append(uses, rest), func(u use) bool { return u.bytes < dc.MiB || u.action == "" })
	slices.SortStableFunc(uses, func(a, b use) int { return cmp.Compare(b.bytes, a.bytes) })
	return uses
}
