package sim

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/fs/datafs"
	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/selfcall"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A world is the cluster of one run. There is one at a time, since it replaces the variables of package host.
type world struct {
	t         *testing.T
	plan      plan
	history   *history
	delays    *dice
	dir       string // in the place of /proc
	cluster   *datatest.Cluster
	links     [nodes + 1]link
	kernels   map[string]*kernel
	ino       file.Ino
	processes int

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
		kernels: map[string]*kernel{}, firstFault: make(chan struct{}), electing: make(chan struct{}, 1),
	}
	w.noteFault = sync.OnceFunc(func() { close(w.firstFault) })
	proc, err := procfs.NewFS(w.dir)
	w.must(err)
	host.Open, host.Processes = w.openInMount, proc.AllProcs
	over := func(from, _ dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface {
		return line{cc, w, from}
	}
	w.cluster = datatest.New(t, nodes, datatest.Groups(1), datatest.LongLeases(), datatest.Over(over))
	for _, node := range w.cluster.Nodes() {
		own := datafs.New(datafs.Config{
			Service: w.cluster.Files(node), Node: node, Path: filepath.Join(w.dir, kernelName(node, false), "data"),
		})
		w.attach(own, node, false)
		guest := &synth.Guest{Root: filepath.Join(w.dir, kernelName(node, true))}
		task, leave := own.Guest(synth.NewGuestDoor(node, nil, guest), nil)
		task.(*datafs.FS).BeginTask(guest, false)
		w.attach(task.(*datafs.FS), node, true)
		t.Cleanup(func() {
			leave()
			w.must(own.Close(context.Background()))
		})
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

func (w *world) attach(fs *datafs.FS, node dc.NodeID, task bool) {
	k := &kernel{world: w, fs: fs, node: node, name: kernelName(node, task), pages: map[int64]*page{}}
	k.changed, w.kernels[k.name] = sync.NewCond(&k.mu), k
	k.beforeDrop, k.afterDrop = w.delays.upTo(1+w.plan.dropDelay), w.delays.upTo(1+w.plan.dropDelay)
	linux66 := fuse.InitIn{Major: 7, Minor: 39, Flags: fuse.CAP_INIT_EXT, Flags2: fuse.CAP_DIRECT_IO_ALLOW_MMAP >> 32}
	fs.Attach(&linux66, k.notify, false, false)
}

// openInMount is host.Open. The calling thread has no descriptors, so another serves its requests.
func (w *world) openInMount(c selfcall.Call) (fd int, _ error) {
	thread, done := uint32(unix.Gettid()), make(chan fuse.Status)
	go func() { done <- w.kernels[filepath.Base(string(c.Dir))].drop(thread, string(c.Name)) }()
	if st := <-done; !st.Ok() {
		return -1, unix.Errno(st)
	}
	return -1, nil
}

// showMapping writes a process's file "maps". The mounts have no devices, so a mapping counts for all of them.
func (w *world) showMapping(pid uint32, mapped bool) {
	dir, text := filepath.Join(w.dir, fmt.Sprint(pid)), ""
	if mapped {
		text = fmt.Sprintf("1000-9000 rw-s 00000000 00:01 %d /dc/data/f\n", w.ino)
	}
	w.must(os.MkdirAll(dir, 0o755))
	w.must(os.WriteFile(filepath.Join(dir, "maps"), []byte(text), 0o644))
}

// withFaults waits for the processes while some nodes have faults, and then until the cluster has recovered.
func (w *world) withFaults(d *dice, victims ...dc.NodeID) {
	ctx, stop := context.WithCancel(w.t.Context())
	var faults sync.WaitGroup
	for _, node := range victims {
		d := d.split()
		faults.Go(func() { w.disturb(ctx, d, node) })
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

func (w *world) makeFile() {
	ctx := dc.WithPrincipal(w.t.Context(), dc.System(1))
	a, _, err := w.cluster.Client(1).Make(ctx, file.Make{Dir: file.Root, Name: "f", Mode: file.Regular | 0o666})
	w.must(err)
	w.ino = a.Ino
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
