package backup

import (
	"bytes"
	"strings"

	"missingos/srv/cut"
	"missingos/srv/dc"
)

// A few small rows describe all others of a group: which log a partition has, which ranges a table has, which slots and
// snapshots there are. They lie side by side, so one damaged frame would cost every topic of the group. The manifest
// therefore has them too, and a reader recognizes a lost one by its fingerprint. A wrong idea of the keys here would
// cost space and nothing else.
var spareKinds = map[string]struct{ prefix, kinds string }{
	dc.KindData:  {"\x00\x00", "EJKMNOUWYZ"},
	dc.KindKV:    {"", "bgmost"},
	dc.KindLock:  {"", "r"},
	dc.KindTopic: {"", "GHLMOPSTVZ"},
}

// These bound the spare rows of one kind and group, and of a manifest. Further ones are stored only once.
const (
	maxSpareBytes         = 128 * dc.KiB
	maxManifestSpareBytes = 16 * dc.MiB
)

// A spareWriter gathers the spare rows of a group.
type spareWriter struct {
	prefix  []byte
	kinds   string
	limit   int // of content; one kind gets half of it at most
	content []byte
	bytes   [256]int // by kind
}

// newSpareWriter gives a group an equal share of what the groups before it have left.
func (c *creation) newSpareWriter(groupKind string) *spareWriter {
	return &spareWriter{
		prefix: []byte(spareKinds[groupKind].prefix), kinds: spareKinds[groupKind].kinds,
		limit: (maxManifestSpareBytes - c.spareBytes) / (len(c.m.Groups) - c.storedGroups),
	}
}

func (w *spareWriter) add(row cut.Row) {
	rest, ok := bytes.CutPrefix(row.Key, w.prefix)
	if !ok || len(rest) == 0 || strings.IndexByte(w.kinds, rest[0]) < 0 {
		return
	}
	w.bytes[rest[0]] += rowBytes(row)
	if w.bytes[rest[0]] <= min(maxSpareBytes, w.limit/2) && len(w.content)+rowBytes(row) <= w.limit {
		w.content = cut.AppendRow(w.content, row)
	}
}

// spareFrame returns a [Group.Spare].
func (c *creation) spareFrame(w *spareWriter) ([]byte, error) {
	if len(w.content) == 0 {
		return nil, nil
	}
	f, err := new(frameBuffers).encode(w.content, c.recipients)
	return appendFrame(nil, "", f), err
}

func (b *Backup) spareRows(g Group) (map[fingerprint]cut.Row, error) {
	if len(g.Spare) == 0 {
		return nil, nil
	}
	f, err := parseFrame(g.Spare, "", 0)
	var content []byte
	if err == nil {
		content, err = new(frameBuffers).decode(f, b.repo.identities)
	}
	rows, h := map[fingerprint]cut.Row{}, newHasher(b.key)
	for err == nil && len(content) > 0 {
		var row cut.Row
		row, content, err = cut.TakeRow(content)
		rows[h.of(row)] = row
	}
	if err != nil {
		return nil, b.repo.damaged(manifestPrefix+b.ID, errMalformed)
	}
	return rows, nil
}
