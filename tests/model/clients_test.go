package model

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
)

const (
	// clientsEnv makes the test binary the process of the clients, for the cluster in that directory. It reads events
	// from its standard input, and answers each with a byte on descriptor 3.
	clientsEnv = "DC_MODEL_CLIENTS"

	restoredNode = 0
	timeFormat   = "15:04:05.000"
)

// An event is what the operator tells the clients.
type event struct {
	Kind   eventKind
	Seed   uint64          // of begin
	Hub    netns.Namespace // of begin: where clients reach the nodes
	Node   int             // of a fault, or uncached
	Text   string          // of a fault
	Fills  bool            // the fault fills a disk
	Backup span            // of restored
}

type eventKind string

const (
	begin     eventKind = "begin"
	fault     eventKind = "fault" // is about to happen
	recovered eventKind = "recovered"
	stop      eventKind = "stop"
	uncached  eventKind = "uncached"
	restored  eventKind = "restored"
	end       eventKind = "end"
)

// A workload has clients, a model of what they did, and checks. Any check may be nil.
type workload struct {
	// check runs when the faults are over and the clients have stopped.
	check func()
	// checkUncached gets a node that has nothing in its caches.
	checkUncached func(node int)
	// checkRestored gets the mount of the restored cluster, which must show a moment within the span.
	checkRestored func(mount string, backup span)
	// checkHistory runs last.
	checkHistory func()
}

// A world is what all clients share.
type world struct {
	t *testing.T
	plan
	*mounts

	victim atomic.Int64 // the node of the present fault, or 0
	filled atomic.Bool  // a disk was full at some time
	// faulted is set at the first fault. Before that, all daemons are restarted as planned, which breaks no call.
	faulted atomic.Bool

	clients  []*client
	running  sync.WaitGroup
	stopping atomic.Bool

	mu      sync.Mutex
	file    *os.File            // has all of history
	history map[string][]string // by subject
}

func runClients(t *testing.T) {
	syscall.Umask(0)
	dir := os.Getenv(clientsEnv)
	file, err := os.Create(filepath.Join(dir, "history.log"))
	must(t, err)
	w := &world{t: t, mounts: &mounts{dir: dir}, file: file, history: map[string][]string{}}
	var workloads []workload
	events, answers := json.NewDecoder(os.Stdin), os.NewFile(3, "answers")
	for e := (event{}); e.Kind != end; {
		must(t, events.Decode(&e))
		w.note("faults", "%s %s", e.Kind, e.Text)
		switch e.Kind {
		case begin:
			w.plan = newPlan(e.Seed)
			w.nodes = w.cluster().Nodes
			workloads = append(w.start(), startLogins(w, e.Hub))
			w.awaitProgress()
		case fault:
			w.faulted.Store(true)
			w.filled.Store(w.filled.Load() || e.Fills)
			w.victim.Store(int64(e.Node))
		case recovered:
			w.awaitProgress()
			w.victim.Store(0)
			w.awaitProgress()
		case stop:
			w.stopping.Store(true)
			w.running.Wait()
		}
		for _, load := range workloads {
			switch {
			case t.Failed():
			case e.Kind == stop && load.check != nil:
				load.check()
			case e.Kind == uncached && load.checkUncached != nil:
				load.checkUncached(e.Node)
			case e.Kind == restored && load.checkRestored != nil:
				w.await("faults", func() error { _, err := os.ReadDir(w.mount(restoredNode) + "/kv"); return err })
				load.checkRestored(w.mount(restoredNode), e.Backup)
			case e.Kind == end && load.checkHistory != nil:
				load.checkHistory()
			}
		}
		if t.Failed() {
			return
		}
		_, err := answers.Write([]byte{0})
		must(t, err)
	}
}

func (w *world) start() []workload {
	all := []workload{startFiles(w), startRows(w), startAppends(w), startTables(w), startRights(w)}
	if w.has(locks) {
		all = append(all, startLocks(w))
	}
	if w.has(queues) {
		all = append(all, startQueue(w))
	}
	if w.has(snapshots) {
		all = append(all, startDiskSnapshot(w))
	}
	if w.codes() {
		all = append(all, startCoding(w))
	}
	all = append(all, startVolume(w), startResidents(w), startMappings(w), startDatasets(w), startExpiry(w))
	return append(all, startOldFiles(w), startPrograms(w))
}

// note adds a line to the history of a subject.
func (w *world) note(subject, format string, args ...any) {
	line := time.Now().Format(timeFormat) + " " + fmt.Sprintf(format, args...)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history[subject] = append(w.history[subject], line)
	fmt.Fprintln(w.file, subject+":", line)
}

// fail reports a violation, with the end of its subject's history.
func (w *world) fail(subject string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	lines := w.history[subject]
	w.t.Errorf("%s %s: %v\nthe faults:\n%s\nthe end of its history (all is in %s):\n%s",
		time.Now().Format(timeFormat), subject, err, strings.Join(w.history["faults"], "\n"), w.file.Name(),
		strings.Join(lines[max(0, len(lines)-100):], "\n"))
}

// await repeats try while it fails as faults explain. Any other error, or the last, ends the clients' process.
func (w *world) await(subject string, try func() error) {
	for deadline := time.Now().Add(daemons.WaitTimeout); ; time.Sleep(100 * time.Millisecond) {
		if err := try(); err == nil {
			return
		} else if !transient(err) || time.Now().After(deadline) {
			w.fail(subject, fmt.Errorf("%w\n%s", err, w.recentErrors()))
			w.t.FailNow()
		}
	}
}

// prepare makes a directory below the root of the mounts, and writes lines to its control file.
func (w *world) prepare(dir string, settings ...string) {
	w.await(dir, func() error { return os.MkdirAll(w.mount(1)+"/"+dir, 0o777) })
	for _, line := range settings {
		w.await(dir, func() error { return control(w.mount(1)+"/"+dir, line) })
	}
}

// awaitProgress waits until each client has made another step.
func (w *world) awaitProgress() {
	var goals []int64
	for _, c := range w.clients {
		goals = append(goals, c.steps.Load()+1)
	}
	for i, c := range w.clients {
		w.await(c.workload, func() error {
			if c.steps.Load() < goals[i] && !w.t.Failed() {
				return fmt.Errorf("client %d makes no progress: %w", c.id, errNotYet)
			}
			return nil
		})
	}
}

// A client makes one call at a time.
type client struct {
	*world
	workload string
	subject  string // of its history; the workload unless the client changes it
	id       int
	random   *rand.Rand
	steps    atomic.Int64 // that have succeeded
}

// spawn starts a client that repeats step, with that pause on average.
// An error that no fault explains is a violation, and ends the client.
func (w *world) spawn(subject string, pause time.Duration, step func(*client) error) {
	id := len(w.clients)
	random := rand.New(rand.NewPCG(w.seed, uint64(100+id)))
	c := &client{world: w, workload: subject, subject: subject, id: id, random: random}
	w.clients = append(w.clients, c)
	w.running.Go(func() {
		for ; !w.stopping.Load(); time.Sleep(rand.N(2 * pause)) {
			switch err := step(c); {
			case err == nil:
				c.steps.Add(1)
			case !w.faulted.Load() && (errors.Is(err, syscall.ENOTCONN) || errors.Is(err, syscall.ECONNABORTED)):
				c.fail(c.subject, fmt.Errorf("client %d has noticed a planned restart: %w", id, err))
				return
			case transient(err) && (w.filled.Load() || !errors.Is(err, syscall.ENOSPC)):
				c.note(c.subject, "client %d: %v", id, err)
				if !errors.Is(err, syscall.ENOTCONN) { // each such call may have left an unknown outcome
					time.Sleep(time.Second)
				}
			default:
				c.fail(c.subject, fmt.Errorf("client %d: %w\n%s", id, err, w.recentErrors()))
				return
			}
		}
	})
}

// node chooses a node. Every second client avoids that of the present fault, and so goes on working through it.
func (c *client) node() int {
	if c.id%2 == 0 {
		return c.healthyNode()
	}
	return 1 + c.random.IntN(daemons.Nodes)
}

func (c *client) healthyNode() int {
	node := 1 + c.random.IntN(daemons.Nodes)
	if node == int(c.victim.Load()) {
		return 1 + node%daemons.Nodes
	}
	return node
}
