package sim

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/caller"
	"missingos/fs/internal/selfcall"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A world is the cluster of one run. There is one at a time, since it replaces host.Open and /proc.
type world struct {
	t           *testing.T
	plan        plan
	history     *history
	delays      *dice
	dir         string // in the place of /proc
	cluster     *datatest.Cluster
	links       [nodes + 1]link
	daemons     [nodes + 1]*daemon
	connections map[string]*connection
	names       map[file.Ino]string // of the files, which are all made first
	kernels     map[string]*kernel  // of the file "f", by connection
	scanned     file.Ino            // an empty file, if the plan has quiet handles
	processes   int
	policy      simplePolicy // if the plan has long entries
	openStall   atomic.Int64 // see stallingService

	firstFault chan struct{} // closed by noteFault
	noteFault  func()
	electing   chan struct{} // holds a token while there is no leader

	running sync.WaitGroup // processes and their releases
	late    sync.WaitGroup // requests
}

func newWorld(t *testing.T, p plan, d *dice) *world {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // the clock stops with the test, and the network may still be waiting
	w := &world{
		t: t, plan: p, history: &history{start: time.Now()}, delays: d.split(), dir: t.TempDir(),
		connections: map[string]*connection{}, names: map[file.Ino]string{}, kernels: map[string]*kernel{},
		firstFault: make(chan struct{}), electing: make(chan struct{}, 1),
	}
	w.noteFault = sync.OnceFunc(func() { close(w.firstFault) })
	host.Open = w.openInMount
	caller.Fake(w.dir) // not restored, since the daemons may still be asking
	over := func(from, _ dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface {
		return line{cc, w, from}
	}
	leases := datatest.LongLeases()
	if p.lease != 0 {
		leases = datatest.Leases(p.lease)
	}
	if p.long {
		host.Link, leases = newNotifier, datatest.Leases(longLease)
	}
	w.cluster = datatest.New(t, nodes, datatest.Groups(1), leases, datatest.Over(over))
	for _, node := range w.cluster.Nodes() {
		w.boot(node)
	}
	return w
}

func (w *world) must(err error) {
	if w.t.Helper(); err != nil {
		w.t.Fatal(err)
	}
}

func kernelName(node dc.NodeID, task bool) string {
	if task {
		return node.String() + "t"
	}
	return node.String()
}

// openInMount is host.Open. The calling thread has no descriptors, so another serves its requests.
func (w *world) openInMount(call selfcall.Call) (fd int, _ error) {
	c, name := w.connections[filepath.Base(string(call.Dir))], string(call.Name)
	ino, _ := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 64)
	thread, done := uint32(unix.Gettid()), make(chan fuse.Status, 1)
	go func() { done <- c.file(file.Ino(ino)).drop(thread, name, call.Wake) }()
	select {
	case st := <-done:
		if !st.Ok() {
			return -1, unix.Errno(st)
		}
		return -1, nil
	case <-c.daemonEnd(): // a real daemon kills the process that makes the call
		return -1, unix.EINTR
	}
}

// showMapping writes a process's file "maps". Without perms, the mapping has ended. The mounts have no devices, so a
// mapping counts for all of them. The thread is not the first of its process and has no directory, so the daemon
// finds the mapping among those of all processes, while all that it asks about the thread itself is unknown.
func (w *world) showMapping(thread uint32, ino file.Ino, perms string) {
	dir := filepath.Join(w.dir, fmt.Sprint(thread+firstPID))
	w.must(os.MkdirAll(dir, 0o755))
	text, _ := os.ReadFile(filepath.Join(dir, "maps")) // the process may be new
	tail := fmt.Sprintf(" 00000000 00:01 %d /dc/data/%s\n", ino, w.names[ino])
	lines := slices.Collect(strings.Lines(string(text)))
	lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasSuffix(line, tail) })
	if perms != "" {
		lines = append(lines, "1000-9000 "+perms+tail)
	}
	w.must(os.WriteFile(filepath.Join(dir, "maps"), []byte(strings.Join(lines, "")), 0o644))
}

// withFaults waits for the processes while some nodes have faults, and then until the cluster has recovered.
func (w *world) withFaults(d *dice, victims ...dc.NodeID) { w.whileDisturbed(d, w.disturb, victims) }

func (w *world) whileDisturbed(d *dice, disturb func(context.Context, *dice, dc.NodeID), victims []dc.NodeID) {
	ctx, stop := context.WithCancel(w.t.Context())
	var faults sync.WaitGroup
	for _, node := range victims {
		d := d.split()
		faults.Go(func() { disturb(ctx, d, node) })
	}
	stuck := time.AfterFunc(time.Hour, func() { panic(fmt.Sprintf("%s: a call hangs\n%v", w.t.Name(), w.history)) })
	w.running.Wait()
	stuck.Stop()
	stop()
	faults.Wait()
	synctest.Wait() // a background flush that has met the last fault must add its late request first
	w.late.Wait()
	time.Sleep(recovery)
}

// useFile runs the plan's processes, and checks what they have seen.
func (w *world) useFile(d *dice) error {
	w.makeFile()
	for _, r := range w.plan.roles {
		p, d := w.newProcess(r.node, r.task), d.split()
		w.running.Go(func() { p.run(d, r) })
	}
	w.withFaults(d, []dc.NodeID{3, 2}[:pick(d, 1, 1, 2)]...)
	return w.checkFile()
}

func (w *world) newProcess(node dc.NodeID, task bool) *process {
	w.processes++
	return &process{kernel: w.kernels[kernelName(node, task)], number: w.processes}
}

// once has a new process open the file, make some calls and close it.
func (w *world) once(node dc.NodeID, flags uint32, calls ...*call) {
	p := w.newProcess(node, false)
	p.reopen(flags)
	for _, c := range append(calls, &call{kind: closeFile}) {
		p.do(c)
	}
}

// create makes an empty file, and has each connection know it.
func (w *world) create(name string) file.Ino {
	ctx := dc.WithPrincipal(w.t.Context(), dc.System(1))
	a, _, err := w.cluster.Client(1).Make(ctx, file.Make{Dir: file.Root, Name: name, Mode: file.Regular | 0o666})
	w.must(err)
	w.names[a.Ino] = name
	for _, c := range w.connections {
		c.addFile(a.Ino)
	}
	return a.Ino
}

func (w *world) makeFile() {
	if w.plan.quiet {
		w.scanned = w.create("scanned")
	}
	ino := w.create("f")
	for name, c := range w.connections {
		w.kernels[name] = c.file(ino)
	}
	w.once(1, unix.O_WRONLY, &call{kind: truncate}, &call{kind: pwrite, to: w.plan.cells})
	w.running.Wait()
}

// checkFile reads the file on each node, and checks the history.
func (w *world) checkFile() error {
	for _, node := range w.cluster.Nodes() {
		w.once(node, unix.O_RDONLY, &call{kind: read})
	}
	w.running.Wait()
	return check(w.history, w.plan)
}
