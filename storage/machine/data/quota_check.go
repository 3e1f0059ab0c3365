package data

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// countsNames tells whether in has these counts of names, in any order.
func countsNames(in *command.DataInode, want []*command.DataQuotaNames) bool {
	for _, w := range want {
		same := func(q *command.DataQuotaNames) bool { return q.Dir == w.Dir && q.Names == w.Names }
		if !slices.ContainsFunc(in.Quotas, same) {
			return false
		}
	}
	return len(in.Quotas) == len(want)
}

// namesByQuota counts an inode's names from their entries. It fails if one is missing or in another group.
func namesByQuota(rd storage.Reader, share Share, in *command.DataInode) (counts []*command.DataQuotaNames, ok bool) {
	links := []link{linkOf(in)}
	if hasSeveralNames(in) {
		links = backLinks(rd, inoOf(in))
	}
	for _, l := range links {
		if !share.Owns(l.dir) || share.Lent(l.dir) {
			return nil, false
		}
		d, _ := loadDentry(rd, l.dir, l.name)
		if d.GetIno() != in.Ino {
			return nil, false
		}
		counts = countName(counts, d.Quotas, 1)
	}
	return counts, len(counts) < file.MaxFileQuotas
}

func usesQuotas(rd storage.Reader) bool {
	_, used := rd.Get(quotasUsedKey())
	return used
}

// quotas checks that an inode counts towards the quotas of its entries, and that a directory's entries are in its own.
func (c *checker) quotas(in *command.DataInode) {
	ino := inoOf(in)
	if in.Nlink == 0 || c.share.Lent(ino) || !usesQuotas(c.rd) && !hasQuota(in.Settings) {
		return
	}
	c.mend = &command.DataRepair{Ino: in.Ino, Quota: &command.DataQuotaRepair{}}
	defer func() { c.mend = nil }()
	if want, ok := namesByQuota(c.rd, c.share, in); ok && !countsNames(in, want) {
		c.find("quota", ino.String(), "it does not count towards the quotas that its names lie in")
	}
	if !isDir(in) {
		return
	}
	if _, walking := c.rd.Get(relayoutKey(ino)); walking {
		return
	}
	quotas := QuotasOf(in)
	for name, d := range Entries(c.rd, ino, "") {
		if !slices.Equal(d.Quotas, quotas) {
			c.find("quota", ino.String(), "its entry %q is not in the quotas of the directory", name)
			return
		}
	}
}

// quotaCounts checks the counts of all quotas against the inodes.
func (c *checker) quotaCounts() {
	if !usesQuotas(c.rd) {
		return
	}
	sums := map[string]*command.DataQuotaCount{}
	sumOf := func(k []byte) *command.DataQuotaCount {
		sums[string(k)] = cmp.Or(sums[string(k)], &command.DataQuotaCount{})
		return sums[string(k)]
	}
	for k := range c.rd.Scan(after(quotasUsedKey(), quotasUsedKey())) {
		sumOf(k)
	}
	share := LoadShare(c.rd)
	for k, row := range c.rd.Scan(prefix(key(kindInode, 0))) {
		countInode(row, share.SlotOf(inoIn(k)), 1, sumOf)
	}
	for _, k := range slices.Sorted(maps.Keys(sums)) {
		dir, slot := inoIn([]byte(k)), quotaSlot([]byte(k))
		if was, is := loadQuotaCount(c.rd, []byte(k)), sums[k]; !proto.Equal(was, is) {
			mend := &command.DataQuotaRepair{Slot: uint32(slot), Was: was, Is: is}
			c.mend = &command.DataRepair{Ino: uint64(dir), Quota: mend}
			c.find("quota", fmt.Sprintf("%s, slot %d", dir, slot),
				"it counts %d files and %d bytes, there are %d and %d", was.Files, was.Bytes, is.Files, is.Bytes)
		}
	}
}

// mendQuota sets a count unless it has changed since the check, or corrects the quotas of an inode and its entries.
func (o *operation) mendQuota(ino uint64, c *command.DataQuotaRepair) (mended bool) {
	if c.Was != nil {
		k := quotaKey(ino, uint16(c.Slot))
		if mended = proto.Equal(loadQuotaCount(o.tx, k), c.Was); mended {
			putQuotaCount(o.tx, k, c.Is)
		}
		return mended
	}
	in, ok := loadInode(o.tx, file.Ino(ino))
	if !ok || !o.share.Owns(inoOf(in)) {
		return !ok
	}
	was := QuotasOf(in)
	if counts, ok := namesByQuota(o.tx, o.share, in); ok {
		in.Quotas = counts
	}
	if isDir(in) {
		o.recount(in, was)
		o.queueRecount(in) // also if a repair has made it again, with the version of a new directory
	}
	o.put(in)
	return true
}
