package mounter

// Argument, as the last one of dc-shim, makes it a mounter. ProbeArgument makes one that can be a mounter exit with 0.
const (
	Argument      = "mount-disk"
	ProbeArgument = "can-mount-disks"
)

// A mounter is started in a new mount namespace, with these descriptors.
const (
	controlFD = 3 + iota // a socket, with whose other end it ends
	imageFD              // a FUSE mount that is attached nowhere, and whose root is the image
)

// A Conn carries messages with descriptors. shim.Conn is one.
type Conn interface {
	Send(message any, fds ...int) error
	Receive(message any) (fds []int, err error)
	Close() error
}

// An Op is what a mounter is asked to do. A mounter outlives its release, so the meaning of an Op never changes.
type Op string

// These come on the control socket, each with a socket for its Reply.
const (
	Format  Op = "format"  // make a file system in an image of zeros
	Mount   Op = "mount"   // check the file system and mount it
	Grow    Op = "grow"    // make the mounted file system as large as the image
	Sync    Op = "sync"    // write everything to the image
	Measure Op = "measure" // give the Usage, or an error if the kernel has found damage
	Unmount Op = "unmount"
	// MountReadOnly is Mount for a snapshot. After it, Sync does nothing and only Link is allowed.
	MountReadOnly Op = "mount-read-only"
	// MountBuffered is MountReadOnly with the image in the page cache too, so that it is read ahead across files.
	MountBuffered Op = "mount-buffered"
	// Link has no Reply. Its socket leads to a task's shim, which kills the task when that ends. A second descriptor is
	// a user namespace with the task's ids.
	Link Op = "link"
)

// These come from a shim.
const (
	Take  Op = "take"  // the Reply has a new mount of the volume
	Abort Op = "abort" // the node's lease has ended
)

// A Request goes to a mounter.
type Request struct {
	Op Op
	// Owner, of Link, gets the volume's directory if that is empty, and no other task has asked for it on this mount.
	Owner *Owner `json:",omitempty"`
}

// An Owner has ids as a task sees them, which is how a disk stores them.
type Owner struct{ UID, GID uint32 }

// A Reply answers a Request.
type Reply struct {
	Err   string `json:",omitempty"`
	Note  string `json:",omitempty"` // of Mount: what a check has done
	Usage Usage  `json:",omitzero"`
	// Untrimmed, of Measure, is the error of the last trim. A mounter of release 0.15 leaves it empty.
	Untrimmed string `json:",omitempty"`
}

// Usage is what df(1) says. SizeBytes is what is used and what is available.
type Usage struct {
	SizeBytes, UsedBytes int64
	Inodes, UsedInodes   int64 // 0 from a mounter of release 0.14
}
