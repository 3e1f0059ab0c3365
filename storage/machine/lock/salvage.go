package lock

import (
	"bytes"
	"path"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// Salvage makes the state of a damaged backup consistent, and reports the files that are lost
// (docs/design/restore.md#damage). It removes all that [Restore] would, which must follow.
func Salvage(g edit.Group, floor uint64, report edit.Report) {
	if len(g.Gaps) == 0 {
		return
	}
	tell := func(name, problem string) { report(path.Join("/dc/lock", name), problem) }
	g.Pass(func(p *edit.Pass) {
		for _, kind := range []byte{
			rowQueue, rowHold, rowWait, rowKeep, rowOwned, rowDue, rowSession, rowNode, rowHistory, rowPast, rowPart,
			rowGone, rowKey, rowAttached,
		} {
			p.DeleteAll(prefixed([]byte{kind}))
		}
		for _, id := range storage.Segments(p.Reader) {
			g.Do(func(tx storage.Tx) { tx.DropSegment(id) })
		}
		salvageFiles(p, tell)
	})
	g.Pass(func(p *edit.Pass) { recount(p, floor, tell) })
	g.Do(func(tx storage.Tx) { Recover(tx, floor) })
}

func pathIn(fileKey []byte) string {
	dir, name, _ := bytes.Cut(fileKey[1:], []byte{0})
	return join(string(dir), string(name))
}

// salvageFiles removes the files that lack their record or their value. A lost directory comes back for root alone.
func salvageFiles(p *edit.Pass, tell func(name, problem string)) {
	revived := map[string]bool{} // at most dc.MaxLockFiles
	revive := func(dir string, keySpace bool) {
		for !revived[dir] && p.Lost(fileKey(dir)) {
			revived[dir] = true
			d := &command.LockFile{Dir: true, Mode: 0o700, Created: 1, Version: 1, KeySpace: keySpace}
			p.Set(fileKey(dir), encode(d))
			tell(dir, "may have lost its owner and mode; it is now root's, with mode 0700")
			dir, _ = split(dir)
			keySpace = false
		}
	}
	revive("", false)
	for k := range p.Scan(prefixed([]byte{rowFile})) {
		name := pathIn(k)
		f, lost := Stat(p, name), ""
		switch {
		case f.Dir:
		case f.Ephemeral:
			p.Delete(k)
			p.Delete(pathKey(rowValue, name))
			continue
		case f.Size > 0 && p.Lost(pathKey(rowValue, name)):
			lost = "is lost"
		case f.Lease != 0 && Lease(p, f.Lease) == nil:
			lost = "is removed, because its lease is lost"
		}
		if lost != "" {
			p.Delete(k)
			p.Delete(pathKey(rowValue, name))
			tell(name, lost)
		} else if dir, _ := split(name); name != "" {
			revive(dir, f.Writes > 0)
		}
	}
	for k := range p.Scan(prefixed([]byte{rowValue})) {
		if name := string(k[1:]); p.Lost(fileKey(name)) {
			p.Delete(k)
			tell(name, "is lost")
		}
	}
}

// recount sets the totals, and lists the keys again.
func recount(p *edit.Pass, floor uint64, tell func(name, problem string)) {
	st := &command.LockState{Revision: floor, LockDelayMs: uint32(dc.LockDelay.Milliseconds())}
	if b, ok := p.Get(stateKey); ok {
		st = &command.LockState{}
		decode(b, st)
	} else {
		tell(".dc/ctl", "may have lost its settings")
	}
	st.Files, st.Bytes, st.Keys, st.KeyBytes, st.Leases = 0, 0, 0, 0, 0
	st.HistoryBytes, st.Segment, st.SegmentLast, st.Compacted, st.Swept = 0, 0, 0, st.Revision, st.Revision
	for range Leases(p) {
		st.Leases++
	}
	if p.Gaps.Under(childPrefix("")) && !p.Has(fileKey("")) {
		tell("", "may lack entries, whose names are lost")
	}
	for k := range p.Scan(prefixed([]byte{rowFile})) {
		name := pathIn(k)
		f := Stat(p, name)
		if f.Dir && p.Gaps.Under(childPrefix(name)) {
			tell(name, "may lack entries, whose names are lost")
		}
		if name == "" {
			continue
		}
		st.Files, st.Bytes, st.KeySpaces = st.Files+1, st.Bytes+f.Size, st.KeySpaces || f.KeySpace
		if f.Writes == 0 {
			continue
		}
		st.Keys, st.KeyBytes = st.Keys+1, st.KeyBytes+f.Size+uint64(len(lastName(name)))
		listed := &command.LockFile{Created: f.Created, Mode: f.Mode, Uid: f.Uid, Gid: f.Gid}
		p.Set(keyRow(KeyOfPath(name)), encode(listed))
		if f.Lease != 0 {
			p.Set(attachedKey(f.Lease, name), nil)
		}
	}
	p.Set(stateKey, encode(st))
}
