package client

import (
	"time"

	"missingos/srv/dc/file"
)

// SetKeeper has k told whenever leases end early. There is one keeper.
func (d *Data) SetKeeper(k file.Keeper) { d.keeper.Store(&k) }

// Leased gives the attributes of ino from memory, and for how long they hold unless the keeper is told; not above 0 if they are not known.
func (d *Data) Leased(ino file.Ino) (file.Attr, time.Duration) {
	if o := d.overlayOf(ino); o != nil {
		return o.Leased(ino)
	}
	cache := d.cacheOf(ino)
	a, known := cache.stat(ino)
	if !known {
		return a, 0
	}
	return a, cache.left()
}

// LeasedName is Leased for a name: it holds while both the directory and what it names are leased. 0 is a name that does not exist.
func (d *Data) LeasedName(dir file.Ino, name string) (file.Ino, time.Duration) {
	cache := d.cacheOf(dir)
	a, _, known := cache.lookup(dir, name)
	if !known {
		return 0, 0
	}
	left := cache.left()
	if a.Ino != 0 && bare(a) { // its lease is another group's
		_, other := d.Leased(a.Ino)
		left = min(left, other)
	}
	return a.Ino, left
}

// left is for how long the cache may still answer.
func (c *fileCache) left() time.Duration { return time.Duration(c.until.Load()) - c.now() }

// tell calls fn with the keeper, if there is one. The caller holds no lock.
func (d *Data) tell(fn func(file.Keeper)) {
	if k := d.keeper.Load(); k != nil {
		fn(*k)
	}
}

func (d *Data) tellRevoked(numbers []uint64) {
	inos := make([]file.Ino, len(numbers))
	for i, n := range numbers {
		inos[i] = file.Ino(n)
	}
	d.tell(func(k file.Keeper) { k.Revoked(inos) })
}
