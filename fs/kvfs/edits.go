package kvfs

import (
	"context"
	"maps"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Editors write a temporary file and rename it over the row, or rename the row to a backup and write it again. For a
// moment two rows then have the same values. If a unique index refuses that, the copy becomes a temporary row, which
// the index leaves out (docs/design/unique.md).

// temporaryName matches the names that sed, rsync, mktemp(1) and libraries give to mkstemp(3).
var temporaryName = regexp.MustCompile(`^sed[[:alnum:]]{6}$|^\.|^tmp[.[:word:]]{8,}|\.tmp\b`)

// backupSuffix matches what editors append to the name of a backup.
var backupSuffix = regexp.MustCompile(`(?i)^(~|\.(~[0-9]+~|bak|bk|backup|old|orig|prev|save?|tmp))$`)

// isTemporary tells whether a row looks as mkstemp(3) leaves it.
func isTemporary(key string, mode uint32, size int64) bool {
	return mode&0o777 == 0o600 && size == 0 && temporaryName.MatchString(path.Base(key))
}

// putEdited repeats a put that a unique index has refused because of an editor's copy.
func (v *value) putEdited(ctx context.Context, p client.KVPut) (client.KVRow, error) {
	r, err := v.putWhileLocked(ctx, p)
	switch kind := dc.KindOf(err); {
	case err == nil:
	case p.Undo && (kind == dc.Exists || kind == dc.TooLarge): // a whole row outside the index is better than half a row
		synth.Report(ctx, dc.Errorf(kind, "kv.put", v.locks.name,
			"the old value is put back, but unique indexes leave the row out until it is written again: %w", err))
		fallthrough
	case kind == dc.Exists && v.temporary:
		p.Temporary = true
		r, err = v.putWhileLocked(ctx, p)
	case kind == dc.Exists:
		v.open.backups.without(ctx, v.store, v.table, v.path, func() error {
			r, err = v.putWhileLocked(ctx, p)
			return err
		})
	}
	if !p.Undo && dc.KindOf(err) != dc.Conflict {
		v.open.backups.noteWrite(v.locks.row, err)
	}
	return r, err
}

// rename is rename(2) within a table.
func (d *dir) rename(ctx context.Context, from, to string, noReplace bool) error {
	checked, t, err := d.byPath(ctx)
	if err != nil {
		return err
	}
	err = d.store.Rename(checked, t, from, to, noReplace)
	if dc.KindOf(err) == dc.Exists {
		d.open.backups.without(ctx, d.store, d.table, to, func() error {
			err = d.store.Rename(checked, t, from, to, noReplace)
			return err
		})
	}
	if d.open.backups.noteWrite(rowID{d.table.ID, to}, err); err == nil {
		d.open.backups.noteRename(ctx, d.table.ID, from, to)
	}
	return err
}

const (
	// backupTime is for how long after a row was renamed to a backup a write of its name counts as a part of that edit.
	backupTime = time.Minute
	maxBackups = 1024
)

// backups are the rows that were just renamed on this node to their name with a suffix, such as NAME.bak or NAME~.
type backups struct {
	mu     sync.Mutex
	byName map[rowID]*backup // the original name
}

type backup struct {
	key          string
	uid, process uint32
	made         time.Time
	refused      bool // the last write of the original name has failed
}

func (b *backups) noteRename(ctx context.Context, table uint64, from, to string) {
	if suffix, ok := strings.CutPrefix(to, from); !ok || strings.IndexAny(suffix, ".~") != 0 {
		return
	}
	who, _ := dc.PrincipalOf(ctx)
	made := &backup{key: to, uid: who.UID, process: synth.Process(ctx), made: time.Now()}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byName == nil {
		b.byName = map[rowID]*backup{}
	}
	for age := backupTime; len(b.byName) >= maxBackups; age /= 2 {
		maps.DeleteFunc(b.byName, func(_ rowID, x *backup) bool { return time.Since(x.made) >= age })
	}
	b.byName[rowID{table, from}] = made
}

func (b *backups) recentLocked(original rowID) *backup {
	x := b.byName[original]
	if x != nil && time.Since(x.made) > backupTime {
		delete(b.byName, original)
		return nil
	}
	return x
}

func (b *backups) noteWrite(original rowID, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if x := b.recentLocked(original); x != nil {
		x.refused = err != nil
	}
}

// without makes the caller's backup of a row temporary, if there is one, and calls write. If that fails, the backup is
// the only copy, and goes back into the indexes.
func (b *backups) without(ctx context.Context, s Store, t client.Descriptor, original string, write func() error) {
	b.mu.Lock()
	x := b.recentLocked(rowID{t.ID, original})
	b.mu.Unlock()
	if who, _ := dc.PrincipalOf(ctx); x == nil || x.uid != who.UID || !backupSuffix.MatchString(x.key[len(original):]) {
		return
	}
	mark := func(temporary bool) error {
		p := client.KVPut{How: client.KVAppend, MustExist: true, Temporary: temporary}
		_, err := s.Put(client.WithReplacement(ctx, nil), t, x.key, p)
		return err
	}
	if mark(true) == nil && write() != nil {
		if err := mark(false); err != nil {
			synth.Report(ctx, dc.Wrap(err, "put a backup back into the unique indexes", ""))
		}
	}
}

// onlyCopy returns the original name of a backup that the calling process has made, if its write of that name was
// refused. Python's fileinput removes its backup even then.
func (b *backups) onlyCopy(ctx context.Context, id rowID) (original string, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for end := range len(id.key) {
		if c := id.key[end]; c != '.' && c != '~' {
			continue
		}
		name := rowID{id.table, id.key[:end]}
		if x := b.recentLocked(name); x != nil && x.key == id.key {
			delete(b.byName, name)
			return name.key, x.refused && x.process == synth.Process(ctx)
		}
	}
	return "", false
}
