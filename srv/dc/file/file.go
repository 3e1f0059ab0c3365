package file

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"time"

	"missingos/srv/dc"
)

// An Ino is an inode number: a 12-bit slot above a 52-bit sequence. It is never reused, and always below 1<<63.
type Ino uint64

// Root is the root directory of /dc/data: slot 0, sequence 2 (1 is the mount's own root).
const Root Ino = 2

// JobsDir, in Root, holds the output of jobs. Mounts do not list it.
const JobsDir = ".dc-jobs"

// SeqBits is how many bits of an inode number are its sequence.
const SeqBits = 52

// Slot is the part of the namespace that i was allocated in. [Splits.SlotOf] tells which one it belongs to now.
func (i Ino) Slot() uint16 { return uint16(i>>SeqBits) + uint16(i>>usedSeqBits)*Slots }

// Slots is how many slots there are before any is split.
const Slots = 1 << (63 - SeqBits)

// MaxGroups is over how many groups the slots can be spread. The groups are data/0, data/1 and so on, and are known by these numbers.
const MaxGroups = 64

// FirstGroup is the group that has a slot until it is moved.
func FirstGroup(slot uint16) int { return int(slot) % MaxGroups }

// Which new directories get a slot of their own choice; all else is made in its directory's.
const (
	SpreadTop  = "top" // those of the first two levels, those in a directory that has SpreadWide already, and some in a hot slot
	SpreadAll  = "all"
	SpreadNone = "none"
)

// SpreadWide is how many subdirectories make a directory one whose new ones are spread.
const SpreadWide = 512

// A group gives slots to others from BusyGroup calls a second on, or when it has LargeGroup inodes more than they.
const (
	BusyGroup  = 1000
	LargeGroup = 100_000
)

// GroupWeight is the [Weight] of files for which the planner adds a group.
const GroupWeight = 16_000_000

// Bounds of changes across groups.
const (
	MaxLoans      = 256  // that a group has given; more wait
	MaxLentInodes = 4096 // by all of them; beyond that a loan is of one
)

// String gives the decimal form that stat(1) shows.
func (i Ino) String() string { return fmt.Sprintf("inode %d", uint64(i)) }

// File types, as in st_mode.
const (
	TypeMask = 0o170000
	Fifo     = 0o010000
	CharDev  = 0o020000
	Dir      = 0o040000
	BlockDev = 0o060000
	Regular  = 0o100000
	Symlink  = 0o120000
	Socket   = 0o140000
)

// Attr is what stat(2) shows of an inode. Mode has the type bits. Times are Unix nanoseconds.
type Attr struct {
	Ino                 Ino
	Mode                uint32
	Nlink               uint32
	UID, GID            uint32
	Rdev                uint32
	Size                int64
	Allocated           int64 // bytes of data held, holes not counted
	Atime, Mtime, Ctime int64
	Btime               int64
	Parent              Ino    // of a directory
	Version             uint64 // grows with every change of content or size
	Layout              Layout // of a regular file
	ACL                 bool   // it has an access control list, or a default one
	Xattrs              bool   // it has extended attributes

	Settings Settings // a directory's own
	Trash    Ino      // a directory's own .dc/trash, or 0
	IsTrash  bool
	Quotas   Quotas // that limit a file's growth or a directory's entries

	Image ImageOwner
	Disk  Disk

	Reductions uint32 // changes whenever stored blocks of a file are allowed to go down to one copy
}

// An ImageOwner is the user and group that a file has for the images that its real owner runs. It grants nothing. Each
// field is an id of the image plus 1, or 0 for that of the user whom a task starts as. Setting one needs format 0.13.
type ImageOwner struct{ UID, GID uint32 }

// IsDir tells a directory.
func (a *Attr) IsDir() bool { return a.Mode&TypeMask == Dir }

// IsRegular tells a regular file.
func (a *Attr) IsRegular() bool { return a.Mode&TypeMask == Regular }

// A Make creates a file. Mode has the type bits; Target is a symbolic link's.
type Make struct {
	Dir       Ino
	Name      string
	Mode      uint32
	Rdev      uint32
	Target    []byte
	Exclusive bool // fail with dc.Exists if the name is there, instead of giving the file that it names
	Open      bool // the maker has it open from then on
	// FullMode is the mode without the caller's umask (Mode has it applied): it counts where the directory has a default access control list. nil: Mode.
	FullMode *uint32
	// Nameless makes a regular file without a name (O_TMPFILE) in Dir's filesystem; Open must be set. Linkable allows to give it one.
	Nameless, Linkable bool
	// Claim is what the maker would like to claim of the file, if that is new; Open must be set.
	Claim Claim
	// Fill is what a new regular file has from the start. It needs format 0.13, which the caller must check.
	Fill *Fill
	// Image is recorded for the new file.
	Image ImageOwner
	// Disk makes the file the image of a new disk. It fails with dc.NotEmpty if Dir has other names.
	Disk bool
}

// A Fill is the content of a small file, with an extended attribute if XattrName is set. A Mtime of 0 is the present.
type Fill struct {
	Data, XattrName, XattrValue []byte
	Mtime                       int64
}

// A SetAttr is a chmod, chown, utimes or truncate; nil fields are left alone.
type SetAttr struct {
	Mode     *uint32 // permission bits
	UID, GID *uint32
	Size     *int64
	Atime    *int64
	Mtime    *int64
	// Now are times the caller left to the system ("touch"): any writer may set those, not only the owner.
	Now bool
	// Open says that the caller holds the file open for writing, so a truncate needs no permission.
	Open bool
	// ImageUID and ImageGID replace the fields of the file's ImageOwner.
	ImageUID, ImageGID *uint32
}

// A BlockID names an immutable block for ever: the node that wrote it, how often that node's store had been opened by
// then, and a sequence within that.
type BlockID struct {
	Node uint32
	Boot uint32
	Seq  uint64
}

// BlockIDBytes is the length of a BlockID's binary form.
const BlockIDBytes = 16

// Append appends the binary form, which sorts as the fields do.
func (b BlockID) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, b.Node)
	dst = binary.BigEndian.AppendUint32(dst, b.Boot)
	return binary.BigEndian.AppendUint64(dst, b.Seq)
}

// Bytes gives the binary form.
func (b BlockID) Bytes() []byte { return b.Append(make([]byte, 0, BlockIDBytes)) }

// IsZero tells the name of no block.
func (b BlockID) IsZero() bool { return b == BlockID{} }

// Compare orders blocks as their binary forms sort.
func (b BlockID) Compare(c BlockID) int {
	return cmp.Or(cmp.Compare(b.Node, c.Node), cmp.Compare(b.Boot, c.Boot), cmp.Compare(b.Seq, c.Seq))
}

// String gives the hexadecimal form used in logs.
func (b BlockID) String() string { return hex.EncodeToString(b.Bytes()) }

// ParseBlockID reads the binary form.
func ParseBlockID(p []byte) (BlockID, error) {
	if len(p) != BlockIDBytes {
		return BlockID{}, dc.Errorf(dc.Invalid, "parse block id", "", "%d bytes, want %d", len(p), BlockIDBytes)
	}
	return BlockID{
		Node: binary.BigEndian.Uint32(p), Boot: binary.BigEndian.Uint32(p[4:]), Seq: binary.BigEndian.Uint64(p[8:]),
	}, nil
}

// A Location is a block and the nodes that hold it.
type Location struct {
	Block BlockID
	Bytes int         // length of the block
	Nodes []dc.NodeID // see [Holder]
	// Layout is how it should be stored.
	Layout Layout
	// WrittenMs is when writing it began, by the cluster's time; only its writer knows.
	WrittenMs int64
	Durable   bool // its writer has seen to it that it is on disk
	// Unstored is the content of a block that is on no node yet. Whoever commits it stores it first, on disk.
	Unstored []byte
	// Inline is the content of a block that goes to no node: its commit carries the bytes, and makes inline extents.
	// The commit fails with dc.Unsupported if the leader takes none at the moment. It needs the format of 0.13.
	Inline []byte
}

// Timely says dc.Again if a command that is issued at a time must not name the block for the first time: it may be collected before that is applied.
func (l Location) Timely(issuedMs int64) error {
	if age := time.Duration(issuedMs-l.WrittenMs) * time.Millisecond; l.WrittenMs != 0 && age > CommitWithin {
		return dc.Errorf(dc.Again, "write", l.Block.String(), "the block was written %s ago, too long for its commit", age.Round(time.Second))
	}
	return nil
}

// An Extent is a run of a file's bytes [Off, Off+Len) that lies in a block from BlockOff on.
type Extent struct {
	Off, Len int64
	Block    BlockID
	BlockOff int64
	Nodes    []dc.NodeID // see [Holder]
	// Inline, if not empty, is its bytes. Block then only names them, and no node has it.
	Inline []byte
}

// MaxInlineCommitBytes bounds the inline extents that one commit makes. More data is synced as a block first.
const MaxInlineCommitBytes = 64 * dc.KiB

// End is the offset after the extent's last byte.
func (e Extent) End() int64 { return e.Off + e.Len }

// Part returns what the extent has of the file's bytes [from, to), which lie within it.
func (e Extent) Part(from, to int64) Extent {
	if len(e.Inline) > 0 {
		e.Inline = e.Inline[from-e.Off : to-e.Off]
	}
	e.Off, e.Len, e.BlockOff = from, to-from, e.BlockOff+from-e.Off
	return e
}

// InlineOf returns the bytes of a piece of the block, or nil unless that is inline.
func (l Location) InlineOf(p Piece) []byte {
	if len(l.Inline) == 0 {
		return nil
	}
	return l.Inline[p.BlockOff : p.BlockOff+p.Len]
}

// Content is what a reader needs to find a file's bytes at one version: an extent's byte where there is one, else the inline run's, else zero.
// Extents are known for offsets in [From, To) only.
type Content struct {
	Attr      Attr
	InlineOff int64
	Inline    []byte
	Extents   []Extent // by offset, not overlapping
	From, To  int64
	Few       bool // one page from 0 would have all extents
}

// A Piece of a write: file bytes [Off, Off+Len) are block bytes from BlockOff on. A zero Block makes a hole.
type Piece struct {
	Off, Len int64
	Block    BlockID
	BlockOff int64
}

// A Commit publishes written data, all at once.
type Commit struct {
	Ino    Ino
	Mtime  int64
	Blocks []Location
	Pieces []Piece
	// Inline, if not nil, is data of at most dc.InlineFileBytes for [InlineOff, ...) instead of pieces.
	InlineOff int64
	Inline    []byte
	// Fold, if not zero, is the version at which the file had an inline run that the first piece begins with: the FoldLen bytes of that range, as a
	// reader saw them, were copied into the block so that the run
	// can go. If the file is at another version by now, only the rest of the piece is taken.
	Fold    uint64
	FoldLen int64
	// Size, if larger than the file after the pieces, extends it.
	Size int64
	// IfUnchanged, unless it is zero, makes the commit fail with dc.Conflict if the file's bytes may have changed since
	// that revision.
	IfUnchanged Revision
	// KeepSize keeps the pieces from extending the file. They must be zeros. It needs the format of 0.13.
	KeepSize bool
	// DiskMade clears [Disk].New: the filesystem is complete. It may be the commit's only content.
	DiskMade bool
}

// A Clone makes bytes [ToOff, ToOff+Len) of one file what bytes [FromOff, ...) of another are, sharing blocks.
type Clone struct {
	From, To       Ino
	FromOff, ToOff int64
	Len            int64
	Mtime          int64
	IfFrom, IfTo   Revision // conditions on the two files, like Commit.IfUnchanged
}

// An Append adds data at the end of the file, wherever that is when the append takes effect.
type Append struct {
	Ino    Ino
	Mtime  int64
	Inline []byte // the data, or:
	Block  Location
	// Fold and FoldLen as in Commit: the block begins with FoldLen bytes of the inline run at the end of the file.
	Fold    uint64
	FoldLen int64
}

// An Entry is a name in a directory, with the attributes of what it names.
type Entry struct {
	Name string
	Attr Attr
}

// Space is what statfs shows.
type Space struct {
	Total, Free int64 // bytes
	Used        int64 // bytes of files
	Inodes      int64
	// Of the data groups, Silent did not answer: Used and Inodes have their last figures, if any.
	Groups, Silent int
}

// Limits of /dc/data.
const (
	MaxXattrBytes   = 64 * dc.KiB // one extended attribute's value
	MaxXattrsBytes  = 64 * dc.KiB // all names of one inode, as listxattr answers them
	MaxACLEntries   = 512         // entries of one access control list
	MaxLinks        = 65000       // hard links of a file
	MaxFileBytes    = 1 << 60     // a file's size
	PruneNames      = 128         // names that one command removes from a tree
	ForeseenNames   = 1024        // names of a tree whose removal is checked before it begins
	MaxWhereExtents = 16_384      // extents that .dc/where tells of a file
	MaxExtentsPage  = 1024        // extents an answer may hold
	ChecksumBytes   = 64 * dc.KiB // bytes under one checksum of a block
	MaxMovedDirs    = 1024        // renamed directories that a node has yet to hear of, or to look up
	MaxCommitPieces = 4096        // pieces of one commit

	// CommitWithin is how old a block may be when it is first referenced: a writer that was slower writes the data anew.
	CommitWithin = time.Minute
	// OrphanAge is how old a block that no file references must be before its node deletes it.
	OrphanAge = time.Hour
	// OpenGrace is how long a new leader waits for the nodes to say which files they have open before it purges unlinked ones.
	OpenGrace = 15 * time.Second
	// OpenReport is how often a node says which files it has open.
	OpenReport = 5 * time.Second
)

// LostAndFound is the directory in the root for files that have lost their place. It is made when there is one.
const LostAndFound = "lost+found"

// LostAndFoundNames is how many names are tried for it, with and without a suffix, before another is made.
const LostAndFoundNames = 128
