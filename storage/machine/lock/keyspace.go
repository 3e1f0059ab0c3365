package lock

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A key space is a flat directory whose files are etcd's keys. A key's path has its escaped name (command.KeyName),
// which may be longer than CheckPath allows. Its record counts its writes, and no other file's does.

const opKeys = "lock.keys"

// KeyPath returns the path of a key's file.
func KeyPath(dir string, key []byte) string { return join(dir, command.KeyName(key)) }

// KeyOfPath is the inverse of KeyPath.
func KeyOfPath(path string) (dir string, key []byte) {
	dir, name := split(path)
	key, _ = command.KeyOfName(name)
	return dir, key
}

// OpenKeySpace returns the directory of a key space, if who may search it and has the other rights to it. It takes
// dc.MayRead to see a range of keys. A key itself takes who.May(Perm(file), dc.MayRead).
func OpenKeySpace(r storage.Reader, who dc.Principal, dir string, want dc.Right) (*command.LockFile, error) {
	if _, err := reach(r, opKeys, who, dir); err != nil {
		return nil, err
	}
	d := Stat(r, dir)
	if !d.GetKeySpace() {
		return nil, dc.Errorf(dc.KeyNoKeySpace, opKeys, dir, "there is no such key space; `dcctl etcd start` makes it")
	}
	return d, Require(opKeys, who, dir, d, want|dc.MaySearch)
}

// KeyFloor returns the oldest revision at which the key space with the directory d can be read. History has the events
// of a revision if that is at least d.KeyFloor and above st.Compacted.
func KeyFloor(st *command.LockState, d *command.LockFile) uint64 {
	return max(d.KeyFloor, st.Compacted)
}

// KeyEventOf returns an event of a revision, from History or as it is emitted, as a change of a key of dir. It is nil
// for any other event. No permission is checked: ev.File and ev.Before have the modes.
func KeyEventOf(dir string, revision uint64, ev *command.LockEvent) *command.KeyEvent {
	put := ev.Kind == command.LockEvent_KIND_PUT && ev.File.GetWrites() > 0
	deleted := ev.Kind == command.LockEvent_KIND_DELETE && ev.Before.GetWrites() > 0
	if in, _ := split(ev.Path); in != dir || !put && !deleted {
		return nil
	}
	_, key := KeyOfPath(ev.Path)
	out := &command.KeyEvent{Deleted: deleted, Kv: &command.KeyValue{Key: key, ModRevision: int64(revision)}}
	if put {
		out.Kv = keyValue(key, ev.File)
	}
	if ev.Before.GetWrites() > 0 {
		out.PrevKv = keyValue(key, ev.Before)
	}
	return out
}

func keyValue(key []byte, f *command.LockFile) *command.KeyValue {
	return &command.KeyValue{
		Key: key, CreateRevision: int64(f.Created), ModRevision: int64(f.Version), Version: int64(f.Writes),
		Value: f.Value, Lease: f.Lease,
	}
}

// deleteKeys deletes the keys at paths in one revision, and calls moveLease for each. It checks no permission and no
// limit: the caller keeps within dc.MaxKeyChanges and dc.MaxKeyChangeBytes.
func (s *stage) deleteKeys(paths []string) {
	for _, path := range paths {
		if f := s.file(path); f.GetWrites() > 0 {
			s.drop(path, f)
		}
	}
}
