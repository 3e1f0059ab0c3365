package shim

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Names in a task's directory, in which its shim is started.
const (
	BriefFile  = "brief"
	ExitFile   = "exit"
	WorkDir    = "files"
	BundleDir  = "bundle"
	ScriptFile = ".script" // in WorkDir
)

// Paths inside a sandbox.
const (
	TreePath    = "/dc"
	WorkPath    = "/run/dc/task"
	SyslogPath  = "/dev/log"
	SecretsPath = "/run/secrets"
	bundlePath  = "/run/dc/bundle"
)

// ProbeArgument makes a shim that can contain tasks exit with status 0. An older one fails.
const ProbeArgument = "can-contain"

// VolumesArgument is ProbeArgument for a shim that can mount volumes.
const VolumesArgument = "can-mount-volumes"

// RangesArgument is ProbeArgument for a shim that knows ranges of ids.
const RangesArgument = "can-map-ranges"

// The descriptors that a shim is started with.
const (
	listenerFD  = 3 + iota
	DeviceFD    // with Brief.Tree: the FUSE connection
	mountFD     // and its mount, not attached anywhere
	diskFD      // with Brief.DiskBytes: a mount of the task's disk, likewise
	secretsFD   // with Brief.HasSecrets: a MemoryFile of the values by their names
	firstLinkFD // and following: a socket to the mounter of each Volume with Disk; see also Brief.FollowMounts
)

// A Brief is what a shim is to run.
type Brief struct {
	Command, Env []string
	Script       []byte
	UID, GID     uint32
	Groups       []uint32
	Time, Grace  time.Duration
	StopSignal   int // 0: TERM
	SegmentBytes int64
	Expendable   bool     // the first to be killed when the machine is out of memory
	Reusable     bool     // another task may follow
	Cgroup       string   // in the v2 hierarchy
	OldCgroups   []string // in v1 hierarchies

	Sandbox bool
	Tree    bool
	GPUs    bool
	Hide    string   // a directory of the host
	Runtime []string // of an image: the OCI runtime and its options
	Image   string   // its root, relative to the task's directory

	PrivateNetwork bool   `json:",omitempty"` // the shim has a network namespace of its own
	Resolver       []byte `json:",omitempty"` // replaces the host's resolv.conf
	Hosts          []byte `json:",omitempty"` // replaces its /etc/hosts, in a private network
	HasSecrets     bool   `json:",omitempty"`
	OwnProgram     bool   `json:",omitempty"` // the sandbox has ProgramPath

	Programs map[string]string `json:",omitempty"` // programs of the host, by their paths in the sandbox
	Etc      map[string][]byte `json:",omitempty"` // replaces files directly in the host's /etc, by their paths

	Accounts   string `json:",omitempty"` // a directory with its passwd and group, relative to the task's directory
	RuntimeDir string `json:",omitempty"` // its XDG_RUNTIME_DIR; with that it also has its own /var/tmp and the like

	Slurm  Slurm   `json:",omitzero"`
	Docker *Docker `json:",omitempty"`

	Devices *Devices `json:",omitempty"` // by CDI; GPUs is set only for those of a node without a spec

	Contained bool   `json:",omitempty"`
	RootID    uint32 `json:",omitempty"` // the host's id of the task's uid and gid 0; 0: no user namespace
	DiskBytes int64  `json:",omitempty"` // the size of the file system for all that it writes; 0: the node's

	// Nested lets a task without an image make user namespaces, and mounts in them.
	Nested bool `json:",omitempty"`
	// NestingProfile is the AppArmor profile that such a task needs on this host.
	NestingProfile string `json:",omitempty"`

	// FollowMounts are the directories below which a sandbox without an image gets the host's later mounts. With any,
	// the shim's last descriptor is the host's mount namespace.
	FollowMounts []string `json:",omitempty"`

	// OwnerUID and OwnerGID are set for a task with own-users. Its range has them even if they are large.
	OwnerUID, OwnerGID uint32 `json:",omitempty"`

	// KeepFor is not 0 if the task outlives its lease. It is how long the task goes on without any daemon.
	KeepFor time.Duration `json:",omitempty"`

	Volumes   []Volume `json:",omitempty"`
	ImageDirs []string `json:",omitempty"` // to create in the image, for its user; without symbolic links
	ShmBytes  int64    `json:",omitempty"` // the size of /dev/shm; 0: the kernel's default

	// Further are the programs of before and then the sidecars. With any, the task has started before its command has.
	Further []Program `json:",omitempty"`

	// CgroupView has the cgroups that a sandbox shows, by their names in CgroupPath: "." for the v2 hierarchy alone,
	// or else lists of v1 controllers and "unified". With it the task has a cgroup namespace.
	CgroupView map[string]string `json:",omitempty"`
}

// An Order goes to a shim. The task begins with the first Deadline.
type Order struct {
	Deadline   time.Duration `json:",omitempty"` // of the lease, by Now
	Curtail    time.Duration `json:",omitempty"` // the deadline is this at the latest
	Stop, Kill bool          `json:",omitempty"`
	Retire     bool          `json:",omitempty"` // stop it, as lost
	KeepFor    time.Duration `json:",omitempty"` // replaces Brief.KeepFor until the next daemon connects
	Fail       string        `json:",omitempty"` // stop it, as having failed for this
	Signal     int           `json:",omitempty"`
	Suspend    *bool         `json:",omitempty"` // whether the time limit stands still, and no program is started
	Tied       *bool         `json:",omitempty"` // whether it must die with this connection
	Exec       []string      `json:",omitempty"` // with three descriptors; answered by an Exit
	Session    *Session      `json:",omitempty"` // only if News.Sessions
	Image      bool          `json:",omitempty"` // after News.ImagesWanted; the connection then speaks imagestep
	Next       *Next         `json:",omitempty"` // after News.Vacant, with a descriptor of the task's directory
	Program    string        `json:",omitempty"` // Exec and Session are for this one, and Fail restarts that sidecar

	fds  []int
	from int // connections are numbered as they come
}

// Next is what differs in the Brief of the task that follows.
type Next struct{ Command, Env []string }

// News comes from a shim, also whenever there may be new output.
type News struct {
	Started bool  `json:",omitempty"`
	PID     int   `json:",omitempty"` // on the host
	Exit    *Exit `json:",omitempty"`
	Silent  bool  `json:",omitempty"` // with Exit: there is no output
	Vacant  bool  `json:",omitempty"` // with Exit: the shim waits for Order.Next

	Sessions bool `json:",omitempty"` // the shim knows Order.Session

	ImagesWanted int `json:",omitempty"` // so many steps wait for a connection with Order.Image

	Programs *ProgramStates `json:",omitempty"` // with Brief.Further, unless there is an Exit
}

// An Exit tells how a task ended.
type Exit struct {
	Code   int // of its first process; 128 + the signal that ended it; or one of the two below
	Cause  Cause
	Reason string

	OutOfMemory bool `json:",omitempty"` // set by the daemon: Reason tells of an OOM kill
	TimedOut    bool `json:",omitempty"` // the first reason to end it was its time limit

	Consumed Consumed `json:",omitzero"` // of a task of sbatch

	Programs *ProgramStates `json:",omitempty"` // with Brief.Further
}

// Exit codes of a task that has not begun, as a shell's.
const (
	CannotStart = 126
	NotFound    = 127
)

// A Cause is who ended a task.
type Cause int

// The causes.
const (
	Itself  Cause = iota
	Ordered       // the daemon
	Failed        // it broke a limit or a check, or could not begin
	Lost          // its lease ended, or its shim
)

const (
	maxMessageBytes = 16 << 10
	maxDescriptors  = 8
	sendTimeout     = 5 * time.Second
)

// A Conn carries messages. One goroutine may receive, any may send.
type Conn struct {
	*os.File
	buf []byte
}

// NewConn takes a non-blocking SOCK_SEQPACKET socket.
func NewConn(fd int) *Conn {
	return &Conn{os.NewFile(uintptr(fd), "shim"), make([]byte, maxMessageBytes)}
}

// Send blocks for some seconds at most.
func (c *Conn) Send(message any, fds ...int) error {
	b, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if len(b) > maxMessageBytes {
		return unix.E2BIG
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_ = c.SetWriteDeadline(time.Now().Add(sendTimeout))
	waited := raw.Write(func(fd uintptr) bool {
		err = unix.Sendmsg(int(fd), b, rights, nil, unix.MSG_NOSIGNAL)
		return err != unix.EAGAIN
	})
	return errors.Join(waited, err)
}

// Receive blocks for a message, and gives the descriptors that came with it; io.EOF when the other side has gone.
func (c *Conn) Receive(message any) (fds []int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	var n, m int
	control := make([]byte, unix.CmsgSpace(maxDescriptors*4))
	waited := raw.Read(func(fd uintptr) bool {
		// That the other side went without reading everything is told before what it had sent.
		for err = unix.ECONNRESET; err == unix.ECONNRESET; {
			n, m, _, _, err = unix.Recvmsg(int(fd), c.buf, control, unix.MSG_CMSG_CLOEXEC)
		}
		return err != unix.EAGAIN
	})
	if err := errors.Join(waited, err); err != nil {
		return nil, err
	}
	if n == 0 {
		return nil, io.EOF
	}
	if messages, _ := unix.ParseSocketControlMessage(control[:m]); len(messages) > 0 {
		fds, _ = unix.ParseUnixRights(&messages[0])
	}
	return fds, json.Unmarshal(c.buf[:n], message)
}
