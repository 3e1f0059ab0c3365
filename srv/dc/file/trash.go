package file

import (
	"context"
	"strings"
	"time"

	"missingos/srv/dc"
)

// TrashName is where a trash lies, relative to the directory that has it. No directory entry can have this name.
const TrashName = ".dc/trash"

// Limits of the trash (docs/design/trash.md).
const (
	// MaxTrashDepth is how many directories below a tree's top a name can be and still go to its trash.
	MaxTrashDepth = 128
	// MaxTrashXattrBytes is how much of a removed directory's extended attributes the trash keeps.
	MaxTrashXattrBytes = 128 * dc.KiB
	// TrashWait is how long a write to full disks waits for the trash to be emptied.
	TrashWait = 8 * time.Second

	maxTrashWindow = 6 * time.Hour
	trashSuffix    = "@20060102-150405.000000"
)

// TrashWindow is for how long an entry of a trash takes further names. Its age counts from the end of that time.
func TrashWindow(age time.Duration) time.Duration {
	return min(max(age/10, time.Second), maxTrashWindow)
}

// A Discard says where a removed or replaced name goes. The zero value is for a directory without a trash.
type Discard struct {
	Tree, Trash Ino    // the nearest directory that sets a trash, and that trash
	Remover     uint64 // names with the same number go into one entry; see [TrashWindow]
	Final       bool   // the name is in a trash already
	Restoring   bool   // something from a trash replaces the name, so the entries must keep their names
}

type discardKey struct{}

// WithDiscard makes the removals and renames of ctx use a trash.
func WithDiscard(ctx context.Context, d Discard) context.Context {
	return context.WithValue(ctx, discardKey{}, d)
}

// DiscardOf returns what [WithDiscard] has set.
func DiscardOf(ctx context.Context) Discard {
	d, _ := ctx.Value(discardKey{}).(Discard)
	return d
}

// DatedName appends a time in Unix nanoseconds to the name of an entry, which it shortens if necessary.
func DatedName(name string, removed int64) string {
	return name[:min(len(name), dc.MaxNameBytes-len(trashSuffix))] + time.Unix(0, removed).UTC().Format(trashSuffix)
}

// UndatedName removes what [DatedName] has appended, and tells whether there was such a suffix.
func UndatedName(entry string) (name string, dated bool) {
	if i := len(entry) - len(trashSuffix); i > 0 {
		if _, err := time.Parse(trashSuffix, entry[i:]); err == nil {
			return entry[:i], true
		}
	}
	return entry, false
}

// OriginalPath turns a path that leads through a trash into the path before the removal. exact is false if a name in
// it may have been shortened.
func OriginalPath(path string) (original string, exact bool) {
	for exact = true; ; {
		tree, rest, found := strings.Cut(path, "/"+TrashName+"/")
		if !found {
			return strings.TrimSuffix(path, "/"+TrashName), exact
		}
		entry, _, _ := strings.Cut(rest, "/")
		name, dated := UndatedName(entry)
		exact = exact && !(dated && len(entry) == dc.MaxNameBytes)
		path = tree + "/" + name + rest[len(entry):]
	}
}
