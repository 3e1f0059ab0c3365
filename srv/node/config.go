package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/pki"
	"missingos/srv/tree"
	"missingos/srv/tree/builtin"
)

// Version and Commit are set by the linker.
var (
	Version = "dev"
	Commit  = "unknown"
)

// DefaultListen is where a node listens unless told otherwise.
const DefaultListen = ":7770"

// DefaultMount is where root mounts the tree.
const DefaultMount = "/dc"

// Config is how a node runs. Dir is needed; what is zero comes from the node's own configuration file, written by Init and Join.
type Config struct {
	Dir    string
	Listen string // host:port of the port between nodes; port 0 takes a free one
	Mount  string // where to mount the tree
	// Advertise is the host:port that other nodes dial, if that is not Listen. AdvertiseAuto forgets a saved one.
	Advertise string
	// Peers are addresses of other nodes, for when those that this node knows are wrong. They are not saved.
	Peers []string
	// NoMount runs the node without a tree of its own.
	NoMount bool
	// Poll is that of fs.Config. It is for a process that does not use its own mount.
	Poll bool
	// Metrics is a host:port for Prometheus metrics over HTTP; empty for none.
	Metrics string
	// NoPprof turns off the profiles that the Metrics listener serves at /debug/pprof/.
	NoPprof bool
	// ReserveBytes of the file system that holds Dir stay free: below that the node is full. 0 means 5% of it.
	ReserveBytes uint64
	// SnapshotRate is how many bytes a second the states may take that this node sends to replicas that are far behind, and as many those that it
	// receives. 0 means 32 MiB; less than 0 is no limit.
	SnapshotRate int64
	// RepairRate is how many bytes a second each node may send, and how many it may receive, to repair or balance
	// blocks. The setting of the nodes that lead the data groups counts. With 0 each node's rate follows its disks;
	// less than 0 is no limit.
	RepairRate int64
	// ScrubEvery is how long reading all blocks of this node takes, to find bad ones. 0 means a week, less than 0 never.
	ScrubEvery time.Duration
	// StoreBytes bounds what blocks of files may take here. 0 is what the disk has above its reserve.
	StoreBytes int64
	// DeadAfter is how long a node may be silent before its replicas are placed elsewhere: what the node that leads meta was told counts. 0 means 5 minutes.
	DeadAfter time.Duration
	// CompareEvery is how often the replicas of a group that was written to are compared, by its leader. 0 means an hour, less than 0 never.
	CompareEvery time.Duration
	// SessionTTL is how long this node's locks and ephemeral files outlive its silence, from dc.MinSessionTTL to dc.MaxSessionTTL. 0 means
	// dc.SessionTTL. A change holds from the next session on.
	SessionTTL time.Duration
	// CertLifetime is how long this node's certificates last, from pki.MinLifetime to pki.MaxLifetime. 0 means 30 days.
	CertLifetime time.Duration
	// Labels are set on the node's record when it starts; an empty value removes one. Others, set through the tree, stay.
	Labels map[string]string
	// Shim is the command of a program that runs shim.Main, for the tasks of jobs. Without it this node runs no tasks.
	Shim []string
	// Keeper is the command of a program that runs keeper.ShimMain. Without it the mount ends with the daemon.
	Keeper []string
	// Trees are the settings of the built-in trees.
	Trees builtin.Settings
	// ExtraTrees are opened after the built-in ones.
	ExtraTrees []tree.Tree
	// Listener, if set, is used in place of Listen (tests).
	Listener net.Listener
	// AdminListener, if set, is used in place of the admin socket. Its callers count as the daemon's user (tests).
	AdminListener net.Listener
	// Dial, if set, opens connections to other nodes in place of TCP (tests cut them).
	Dial func(network, address string) (net.Conn, error)
	// WrapNodes, if set, is put between the node's client and its connections (tests count calls).
	WrapNodes func(client.Nodes) client.Nodes
	// Now, if set, is the machine's wall clock (tests have it jump).
	Now func() time.Time
	// BootID, if set, names the machine's boot to storage in place of the kernel's id (tests simulate a reboot).
	BootID string
	// Fatal is told of failures after which the process must not go on. It should not return. Default: log, and exit with status 1.
	Fatal func(error)
	// Reexec, if set, replaces the process with a new daemon. The default Fatal calls it when the cause is a lack of
	// space, inodes or descriptors, or a read-only disk, so that the node returns without a service manager too.
	Reexec func() error
	// CheckInstalled, if set, lets `dcctl node restart` end Run with ErrReexec. It fails unless the binary that would
	// run then starts with this daemon's flags, and gives its version.
	CheckInstalled func(context.Context) (version string, err error)
	// Report, if set, is given a line about the node's state: first when Start is done, and then whenever it changes.
	Report func(status string)
	// UnmountUnused says that a stop with ErrRestart may well be final, so the mount stays only if something uses it.
	UnmountUnused bool
	// Reload makes Run return ErrReexec if the installed binary passes CheckInstalled, whatever other nodes do.
	Reload <-chan os.Signal
	// StopTimeout bounds a clean end. 0 means 20 seconds.
	StopTimeout time.Duration
	Log         *slog.Logger
}

// Validate reports everything that is wrong with c.
func (c *Config) Validate() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, dc.Errorf(dc.Invalid, "configure", "", "no directory (--dir)"))
	}
	for _, a := range []struct{ flag, address string }{{"--listen", c.Listen}, {"--metrics", c.Metrics}} {
		if a.address == "" {
			continue
		}
		if _, _, err := net.SplitHostPort(a.address); err != nil {
			errs = append(errs, dc.Errorf(dc.Invalid, "configure", a.flag, "expected host:port: %w", err))
		}
	}
	errs = append(errs, checkAdvertise(c.Advertise))
	for _, peer := range c.Peers {
		errs = append(errs, dc.Wrap(CheckAddress(peer), "configure", "--peer"))
	}
	if c.DeadAfter < 0 || c.StopTimeout < 0 {
		errs = append(errs, dc.Errorf(dc.Invalid, "configure", "",
			"--dead-after and the stop timeout cannot be negative"))
	}
	if c.CertLifetime != 0 {
		errs = append(errs, dc.Wrap(pki.CheckLifetime(c.CertLifetime), "configure", "--cert-lifetime"))
	}
	if c.SessionTTL != 0 && (c.SessionTTL < dc.MinSessionTTL || c.SessionTTL > dc.MaxSessionTTL) {
		errs = append(errs, dc.Errorf(dc.Invalid, "configure", "--session-ttl", "%s is not between %s and %s",
			c.SessionTTL, dc.MinSessionTTL, dc.MaxSessionTTL))
	}
	return errors.Join(errs...)
}

// trees lists the trees of a node that runs with c.
func (c *Config) trees() []tree.Tree {
	core := builtin.Core{
		DeadAfter: c.DeadAfter, SessionTTL: c.SessionTTL, ScrubEvery: c.ScrubEvery, RepairRate: c.RepairRate,
		StoreBytes: c.StoreBytes, Labels: c.Labels, Shim: c.Shim, Keeper: c.Keeper,
	}
	return append(builtin.Trees(c.Trees, core), c.ExtraTrees...)
}

// stored is the configuration file of a node: what Init or Join was told, and the addresses that Run was last given.
type stored struct {
	Sum       string `json:"sum,omitempty"` // of the other fields; first, so that its line can be deleted
	Version   int    `json:"version"`
	Listen    string `json:"listen"`
	Mount     string `json:"mount,omitempty"`
	Advertise string `json:"advertise,omitempty"`
}

func (s stored) sum() string {
	fields := fmt.Appendf(nil, "%d %q %q", s.Version, s.Listen, s.Mount)
	if s.Advertise != "" {
		fields = fmt.Appendf(fields, " %q", s.Advertise)
	}
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(fields))
}

func storedPath(dir string) string { return filepath.Join(dir, "config.json") }

func (s stored) save(dir string) error {
	s.Version = 1
	s.Sum = s.sum()
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return dc.Wrap(err, "save configuration", dir)
	}
	return pki.WriteFile(storedPath(dir), append(b, '\n'))
}

func loadStored(dir string) (stored, error) {
	var s stored
	b, err := os.ReadFile(storedPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	if err == nil && s.Sum != "" && s.Sum != s.sum() {
		err = errors.New("it does not match its checksum")
	}
	if err != nil {
		return s, dc.Errorf(dc.Corrupt, "load configuration", storedPath(dir),
			`%w: the file was edited or is damaged; check its content and delete the field "sum"`, err)
	}
	return s, nil
}

// fill completes c from the configuration file and the defaults.
func (c *Config) fill() error {
	s, err := loadStored(c.Dir)
	if err != nil {
		return err
	}
	c.Listen = cmp.Or(c.Listen, s.Listen, DefaultListen)
	if c.Advertise = cmp.Or(c.Advertise, s.Advertise); c.Advertise == AdvertiseAuto {
		c.Advertise = ""
	}
	if c.Mount == "" {
		c.Mount = s.Mount
	}
	if c.Mount == "" {
		c.Mount = DefaultMount
	}
	for _, path := range []*string{&c.Dir, &c.Mount} {
		if *path, err = filepath.Abs(*path); err != nil {
			return dc.Wrap(err, "configure", *path)
		}
	}
	if c.StopTimeout == 0 {
		c.StopTimeout = 20 * time.Second
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Fatal == nil {
		log, reexec, dir, reserve := c.Log, c.Reexec, c.Dir, c.ReserveBytes
		c.Fatal = func(err error) {
			if reexec != nil && (isShortage(err) || startShortage(dir, reserve) != "") {
				log.Error("fatal error: the daemon starts again, and waits until it can write", "err", err)
				err = reexec()
			}
			log.Error("fatal error: the daemon must stop", "err", err)
			os.Exit(1)
		}
	}
	return nil
}
