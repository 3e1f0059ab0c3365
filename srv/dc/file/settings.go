package file

import (
	"cmp"
	"iter"
	"time"

	"missingos/srv/dc"
)

// Settings are what a directory says about the tree below it. A field that is zero is not set.
type Settings struct {
	// These are inherited: the nearest directory that sets one decides.
	Writeback Switch
	Compress  Switch
	Replicas  int32         // copies of each block
	Trash     time.Duration // how long removed files are kept, or None
	Coding    Coding

	// These belong to the directory that sets them, and hold in addition to those of the directories above it.
	QuotaBytes    int64
	QuotaFiles    int64
	SnapshotEvery time.Duration
	SnapshotKeep  int32 // set together with SnapshotEvery
}

// None, in a change of settings, removes a number. Only Trash stores it, to turn off a trash that is set further up.
const None = -1

// Limits of settings.
const (
	MaxReplicas      = 9
	MaxSettingAge    = 3650 * 24 * time.Hour // of Trash, SnapshotEvery and Coding
	MinSnapshotEvery = time.Second
	MaxSnapshotKeep  = 1000

	// maxSettingsDepth is how far settings are looked for. It also ends the climb through a loop in damaged metadata.
	maxSettingsDepth = 4096
)

// Check returns dc.Invalid if s is not a valid change of settings.
func (s Settings) Check() error {
	invalid := func(format string, limit int64) error { return dc.Errorf(dc.Invalid, "", "", format, limit) }
	switch {
	case min(int64(s.Replicas), int64(s.Trash), s.QuotaBytes, s.QuotaFiles, int64(s.SnapshotEvery)) < None,
		s.Coding < None:
		return dc.Errorf(dc.Invalid, "", "", "a setting cannot be negative")
	case s.Replicas > MaxReplicas:
		return invalid("a tree can have at most %d replicas", MaxReplicas)
	case max(s.Trash, s.SnapshotEvery) > MaxSettingAge, s.Coding>>codeBits > Coding(MaxSettingAge.Milliseconds()):
		return invalid("a duration can be at most %d days", int64(MaxSettingAge.Hours()/24))
	case s.SnapshotEvery > 0 && s.SnapshotEvery < MinSnapshotEvery:
		return invalid("snapshots must be at least %d s apart", int64(MinSnapshotEvery.Seconds()))
	case s.SnapshotKeep > MaxSnapshotKeep || cmp.Compare(s.SnapshotKeep, 0) != cmp.Compare(s.SnapshotEvery, 0):
		return invalid("a schedule has an interval and keeps 1 to %d snapshots", MaxSnapshotKeep)
	}
	return nil
}

// Inherit fills the inherited settings that s lacks from those of a directory above.
func (s Settings) Inherit(above Settings) Settings {
	s.Writeback, s.Compress = cmp.Or(s.Writeback, above.Writeback), cmp.Or(s.Compress, above.Compress)
	s.Replicas, s.Trash = cmp.Or(s.Replicas, above.Replicas), cmp.Or(s.Trash, above.Trash)
	s.Coding = cmp.Or(s.Coding, above.Coding)
	return s
}

// Climb yields ino and the directories above it, nearest first. It ends after the root, an error, or an Attr without a
// parent. A file with several names counts as being in one of their directories.
func Climb(ino Ino, stat func(Ino) (Attr, error)) iter.Seq2[Attr, error] {
	return func(yield func(Attr, error) bool) {
		at := ino
		for range maxSettingsDepth {
			a, err := stat(at)
			if !yield(a, err) || err != nil || at == Root || a.Parent == 0 {
				return
			}
			at = a.Parent
		}
	}
}

// Origin climbs from ino to the nearest directory whose settings match. It returns the zero Attr if there is none.
func Origin(ino Ino, stat func(Ino) (Attr, error), match func(Settings) bool) (Attr, error) {
	for a, err := range Climb(ino, stat) {
		if err != nil || match(a.Settings) {
			return a, err
		}
	}
	return Attr{}, nil
}

// Effective returns the inherited settings that hold for ino. With an error, it returns those found before it.
func Effective(ino Ino, stat func(Ino) (Attr, error)) (s Settings, _ error) {
	for a, err := range Climb(ino, stat) {
		if err != nil {
			return s, err
		}
		s = s.Inherit(a.Settings)
	}
	return s, nil
}

// A Switch is a setting that is on, off or inherited.
type Switch uint8

// The values of a [Switch].
const (
	Inherited Switch = iota
	Off
	On
)

// SwitchOf converts an optional field of a message.
func SwitchOf(on *bool) Switch {
	switch {
	case on == nil:
		return Inherited
	case *on:
		return On
	}
	return Off
}

// Optional is the reverse of [SwitchOf].
func (s Switch) Optional() *bool {
	if s == Inherited {
		return nil
	}
	return new(s == On)
}
