package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/unwind"
)

// Most of the time goes into waiting for busy threads to be scheduled, so many are read at once.
const parallelProcesses, parallelThreads = 32, 16

// The kinds of stacks.
const (
	Thread    = "thread"
	Goroutine = "goroutine"
	Python    = "python"
	Java      = "java"
)

// A Stack is shared by Count threads or goroutines.
type Stack struct {
	Kind       string         `json:"kind"`
	State      string         `json:"state,omitempty"` // of a goroutine or Java thread
	Count      int            `json:"count"`
	Frames     []unwind.Frame `json:"frames"`               // innermost first
	Incomplete string         `json:"incomplete,omitempty"` // why there are no more frames
}

// Key is equal for stacks that differ only in their counts.
func (s Stack) Key() string {
	s.Count = 0
	key, _ := json.Marshal(s)
	return string(key)
}

// A Process is what was found in one Target.
type Process struct {
	PID, InnerPID int    // on this machine, and as the process sees it
	Program       string // the path of its executable, as it sees it
	Runtime       string // Python or Java, if [RuntimeStacks] can tell more
	Stacks        []Stack
	Problems      []string // why stacks are missing
}

// Stacks calls receive once for each target, one call at a time. A target that has ended has no stacks or problems.
// When ctx ends, its cause becomes the problem of the remaining targets.
func Stacks(ctx context.Context, targets []Target, receive func(Process)) {
	if len(targets) == 0 {
		return
	}
	answered := map[int]bool{}
	err := ask(ctx, request{Targets: targets}, func(p Process) {
		answered[p.PID] = true
		receive(p)
	})
	for _, t := range targets {
		if !answered[t.PID] {
			receive(Process{PID: t.PID, Program: procDir(t.PID).program(), Problems: []string{fmt.Sprint(err)}})
		}
	}
}

func serveStacks(targets []Target, out *json.Encoder) error {
	var (
		group errgroup.Group
		mu    sync.Mutex
	)
	cache := newBinaries()
	group.SetLimit(parallelProcesses)
	for _, t := range targets {
		group.Go(func() error {
			found, err := readStacks(t, cache)
			if err != nil && err != ErrGone {
				found = Process{Program: procDir(t.PID).program(), Problems: []string{err.Error()}}
			}
			found.PID = t.PID
			mu.Lock()
			defer mu.Unlock()
			return out.Encode(found)
		})
	}
	return group.Wait()
}

func readStacks(t Target, cache *binaries) (Process, error) {
	p, err := openProcess(t)
	if err != nil {
		return Process{}, err
	}
	defer p.memory.Close()
	found := collector{positions: map[string]int{}}
	found.InnerPID, found.Program, found.Runtime = procDir(t.PID).innerID(), p.program(), p.runtime()
	code := cache.code(p)
	var threads []unwind.Registers
	p.eachThread(true, func(_ procDir, s *snapshot, err error) {
		if err != nil {
			found.problem(err)
			return
		}
		frames, err := s.frames(p.memory, code)
		found.add(Stack{Kind: Thread, Frames: frames}, err)
		threads = append(threads, s.regs)
	})
	space := &unwind.Process{Memory: p.memory, Code: code}
	found.problem(space.Goroutines(p.entryPoint(), threads, func(g unwind.Goroutine) {
		found.add(Stack{Kind: Goroutine, State: g.State, Frames: g.Frames}, g.Err)
	}))
	if err := p.check(); err != nil {
		return Process{}, err
	}
	return found.Process, nil
}

// eachThread calls visit, in order, with a snapshot of each thread that has not ended.
func (p *process) eachThread(sample bool, visit func(procDir, *snapshot, error)) {
	for threads := range slices.Chunk(p.threads, parallelThreads) {
		var wg sync.WaitGroup
		snapshots, errs := make([]*snapshot, len(threads)), make([]error, len(threads))
		for i, thread := range threads {
			wg.Go(func() { snapshots[i], errs[i] = p.snapshot(thread, sample) })
		}
		wg.Wait()
		for i, thread := range threads {
			if errs[i] != ErrGone {
				visit(thread, snapshots[i], errs[i])
			}
		}
	}
}

func (p *process) entryPoint() uint64 {
	const atEntry = 9
	for pair := range slices.Chunk([]byte(p.read("auxv")), 16) {
		if len(pair) == 16 && le.Uint64(pair) == atEntry {
			return le.Uint64(pair[8:])
		}
	}
	return 0
}

func (p *process) runtime() string {
	for _, m := range p.mappings {
		switch name := m.name(); {
		case !m.has("x"):
		case strings.HasPrefix(name, "python"), strings.HasPrefix(name, "libpython"):
			return Python
		case name == "libjvm.so":
			// Java's tools send SIGQUIT, which kills a JVM that has no handler for it yet.
			if caught, _ := strconv.ParseUint(p.status("SigCgt"), 16, 64); caught&(1<<(unix.SIGQUIT-1)) != 0 {
				return Java
			}
		}
	}
	return ""
}

// A collector counts the equal stacks of a process.
type collector struct {
	Process
	positions map[string]int
	bytes     int
}

func (c *collector) add(s Stack, incomplete error) {
	if incomplete != nil {
		s.Incomplete = incomplete.Error()
	}
	key := s.Key()
	if _, known := c.positions[key]; !known {
		if c.bytes += len(key); c.bytes > maxResultBytes/2 {
			c.problem(fmt.Errorf("stacks beyond %d MiB are left out", maxResultBytes/2>>20))
			return
		}
		c.positions[key], c.Stacks = len(c.Stacks), append(c.Stacks, s)
	}
	c.Stacks[c.positions[key]].Count++
}

func (c *collector) problem(err error) {
	if err != nil && !slices.Contains(c.Problems, err.Error()) {
		c.Problems = append(c.Problems, err.Error())
	}
}
