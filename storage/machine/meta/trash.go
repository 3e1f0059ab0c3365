package meta

import (
	"cmp"
	"fmt"
	"iter"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// The trash of tables and topics (docs/design/safeguards.md).

// TrashChanged is emitted when a descriptor enters the trash or leaves it.
type TrashChanged struct{}

// trashOf is the kind under which the trash's entries are among the names.
func trashOf(kind string) string { return kind + "/trash" }

// trashKey lists a descriptor that has a MetaTrash. One that has left gets a name that no entry can have.
func trashKey(d *command.MetaDescriptor) []byte {
	return nameKey(trashOf(d.Kind), cmp.Or(d.Trash.Entry, fmt.Sprint("/", d.Id)))
}

// TrashEntry reads the descriptor that has a name in the trash.
func TrashEntry(r storage.Reader, kind, entry string) (*command.MetaDescriptor, bool) {
	value, ok := r.Get(nameKey(trashOf(kind), entry))
	if !ok {
		return nil, false
	}
	return Descriptor(r, kind, descriptorID(value))
}

// Trash yields the descriptors that have a MetaTrash, in the order of their entries and strictly after one.
func Trash(r storage.Reader, kind, after string) iter.Seq[*command.MetaDescriptor] {
	return func(yield func(*command.MetaDescriptor) bool) {
		span := prefix(tuple.AppendString([]byte{rowName}, trashOf(kind)))
		span.Start = append(nameKey(trashOf(kind), after), 0)
		for _, value := range r.Scan(span) {
			if d, ok := Descriptor(r, kind, descriptorID(value)); ok && !yield(d) {
				return
			}
		}
	}
}

// editDescriptor changes a descriptor, and keeps its name and its entry in step.
func editDescriptor(tx storage.Tx, d *command.MetaDescriptor, change func()) *command.MetaResult {
	for _, key := range namesOf(d) {
		tx.Delete(key)
	}
	change()
	for _, key := range namesOf(d) {
		tx.Set(key, tuple.AppendUint(nil, d.Id))
	}
	tx.Set(descriptorKey(d.Kind, d.Id), codec.Encode(d))
	tx.Emit(TrashChanged{})
	return &command.MetaResult{Descriptor_: d}
}

func namesOf(d *command.MetaDescriptor) (keys [][]byte) {
	if !d.Dropping {
		keys = append(keys, nameKey(d.Kind, d.Name))
	}
	if d.Trash != nil {
		keys = append(keys, trashKey(d))
	}
	return keys
}

// unusedName returns base+suffix, shortened to fit, and with a number if that is taken.
func unusedName(r storage.Reader, kind, base, suffix string) string {
	for n, end := 2, suffix; ; n, end = n+1, fmt.Sprint(suffix, ".", n) {
		name := strings.ToValidUTF8(base[:min(len(base), dc.MaxNameBytes-len(end))], "") + end
		if _, taken := r.Get(nameKey(kind, name)); !taken {
			return name
		}
	}
}

// datedEntry names an entry that is not the newest of its name, as the trash of files does.
func datedEntry(r storage.Reader, d *command.MetaDescriptor) string {
	return unusedName(r, trashOf(d.Kind), d.Name, file.DatedName("", time.UnixMilli(d.Trash.TrashedMs).UnixNano()))
}

func enterTrash(tx storage.Tx, op *command.MetaEnterTrash) *command.MetaResult {
	d, ok := Descriptor(tx, op.Kind, op.Id)
	switch {
	case !ok || op.Drops <= d.Drops && d.Trash != nil:
		return &command.MetaResult{}
	case op.Drops <= d.Drops: // the report is late, or the home has lost the decision: it is told again
		return editDescriptor(tx, d, func() { d.Trash = &command.MetaTrash{} })
	}
	return editDescriptor(tx, d, func() {
		d.Dropping, d.Drops = true, op.Drops
		d.Trash = &command.MetaTrash{TrashedMs: op.TrashedMs, ExpiresMs: op.TrashedMs + op.KeepMs, Groups: op.Groups}
		if op.KeepMs == 0 {
			return
		}
		d.Trash.Entry = d.Name
		if other, taken := TrashEntry(tx, d.Kind, d.Name); taken && other.Trash.TrashedMs > op.TrashedMs {
			d.Trash.Entry = datedEntry(tx, d)
		} else if taken {
			entry := datedEntry(tx, other)
			editDescriptor(tx, other, func() { other.Trash.Entry = entry })
		}
	})
}

func leaveTrash(tx storage.Tx, op *command.MetaLeaveTrash) (*command.MetaResult, error) {
	d, _ := Descriptor(tx, op.Kind, op.Id)
	switch {
	case d.Trash.GetEntry() == "" || d.Drops != op.Drops:
		return nil, dc.Errorf(dc.NotFound, "", "", "the %s is no longer in the trash", op.Kind)
	case op.CallerUid != 0 && op.CallerUid != d.Uid:
		return nil, dc.Errorf(dc.Denied, "", "", "the %s belongs to uid %d", op.Kind, d.Uid)
	case op.RestoreAs == "":
		return editDescriptor(tx, d, func() { d.Trash = &command.MetaTrash{} }), nil
	}
	if err := checkDescriptorName(op.Kind, op.RestoreAs); err != nil {
		return nil, err
	}
	if _, taken := Named(tx, op.Kind, op.RestoreAs); taken {
		return nil, dc.Errorf(dc.Exists, "", "", "there is a %s %q; choose another name", op.Kind, op.RestoreAs)
	}
	return editDescriptor(tx, d, func() {
		d.Name, d.Dropping, d.Trash = op.RestoreAs, false, &command.MetaTrash{Renamed: d.Name != op.RestoreAs}
	}), nil
}

func leftTrash(tx storage.Tx, op *command.MetaLeftTrash) *command.MetaResult {
	d, _ := Descriptor(tx, op.Kind, op.Id)
	if d.Trash == nil || d.Trash.Entry != "" || d.Drops != op.Drops {
		return &command.MetaResult{}
	}
	return editDescriptor(tx, d, func() {
		if d.Trash = nil; op.InUse && d.Dropping {
			d.Name, d.Dropping = unusedName(tx, d.Kind, "recovered", fmt.Sprint("-", d.Id)), false
		}
	})
}
