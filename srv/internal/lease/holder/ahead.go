package holder

import (
	"math/bits"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	opensFor   = time.Second // then the misses of a directory are counted anew
	aheadWorth = 4           // files of those that came ahead must have been opened for more to be asked for at once
)

// dirOpens counts the opens of a directory's files.
type dirOpens struct {
	since  time.Duration
	misses uint // the leader had to be asked
	hits   int  // the file had come ahead; since the last came
}

// WantsAhead notes that the content of ino must be asked for, and tells whether to ask for that of the files after it in its directory, too: grep, cp and
// compilers go through them in order. That costs several opens, so while they are not used it is done for the 2nd miss, the 4th, the 8th and so on.
func (c *Cache) WantsAhead(ino file.Ino) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.opensLocked(c.files[ino])
	if o == nil {
		return false
	}
	if now := c.now(); now-o.since > opensFor {
		o.since, o.misses = now, 0
	}
	if o.misses++; o.hits < aheadWorth && (o.misses < 2 || bits.OnesCount(o.misses) > 1) {
		return false
	}
	o.hits = 0
	return true
}

// opensLocked gives the counts of the directory of f; nil if either is not known.
func (c *Cache) opensLocked(f *cachedFile) *dirOpens {
	if f == nil || f.attr == nil || f.attr.IsDir() || c.files[f.attr.Parent] == nil {
		return nil
	}
	return &c.files[f.attr.Parent].opens
}

// usedLocked notes that f is opened from memory.
func (c *Cache) usedLocked(f *cachedFile) {
	if !f.ahead {
		return
	}
	f.ahead = false
	if o := c.opensLocked(f); o != nil {
		o.hits++
	}
}

// HeardAhead keeps the files that came with an open.
func (c *Cache) HeardAhead(t Ticket, g *dcpb.DataGrant, files []file.Content) {
	c.keep(t, g, func(ok func(file.Ino) bool) {
		for _, content := range files {
			if ok(content.Attr.Ino) {
				c.heardLocked(content.Attr, &content).ahead = true
			}
		}
	})
}

// MadeDir notes that a directory which this node has made has no names, unless it has changed since: the look-ups before its first files need not ask.
func (c *Cache) MadeDir(a file.Attr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.knownLocked(a.Ino); d != nil && d.attr != nil && d.attr.Version == a.Version {
		d.listed = true
	}
}
