package trace

import (
	"context"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

const (
	// rejoinEvery is how often a Live asks the nodes that it does not hear, in a small cluster.
	rejoinEvery = 2 * time.Second
	// releaseWait bounds how long End waits for the releases of files, which the kernel sends after close has returned.
	releaseWait = 2 * time.Second
)

// A Live is a stream of lines about operations. While its reader does not read, it holds up the nodes' senders, whose
// watchers then drop operations.
type Live struct {
	s      *Service
	filter Filter
	lines  chan []byte // closed when nothing more comes
	cancel context.CancelFunc
	done   chan struct{}

	// For Filter.Children.
	uid, process uint32
	openFiles    atomic.Int64
	ending       chan struct{}
	end          func() // closes ending, once
}

// Live starts a stream for the caller. When it returns, every node that answers is watching, so no later operation is
// missed. The stream outlasts ctx, and the caller must close it.
func (s *Service) Live(ctx context.Context, f Filter) (*Live, error) {
	p, err := s.reader(ctx, liveFile)
	if err != nil {
		return nil, err
	}
	nodes, err := s.nodesOf(f)
	if err != nil {
		return nil, err
	}
	l := &Live{
		s: s, filter: f, uid: p.UID, lines: make(chan []byte, 4),
		done: make(chan struct{}), ending: make(chan struct{}),
	}
	l.end = sync.OnceFunc(func() { close(l.ending) })
	if process := s.cfg.Spans.Process(p.PID); process != nil {
		l.process = process.PID
	} else if f.Children {
		return nil, dc.Errorf(dc.Invalid, "filter", "", "children: the daemon cannot see the calling process")
	}
	here := slices.ContainsFunc(nodes, func(n tree.Member) bool { return n.ID == s.cfg.Node })
	if f.Children && !here {
		return nil, dc.Errorf(dc.Invalid, "filter", "", "children are on this node, which node= leaves out")
	}
	// A watch that matches nothing still counts against the limit of readers.
	w, err := s.watch(p, f, func(op *span.Op) bool { return here && l.wantsProcess(op) })
	if err != nil {
		return nil, err
	}
	var running context.Context
	running, l.cancel = context.WithCancel(dc.WithPrincipal(context.Background(), p))
	watching := make(chan struct{})
	go l.run(running, w, nodes, watching)
	select {
	case <-watching:
		return l, nil
	case <-ctx.Done():
		l.Close()
		return nil, ctx.Err()
	}
}

func (l *Live) wantsProcess(op *span.Op) bool {
	if !l.filter.Children {
		return !l.filter.Others || op.Process == nil || op.Process.PID != l.process
	}
	if op.Process == nil || !slices.Contains(op.Process.Ancestors, l.process) {
		return false
	}
	l.openFiles.Add(int64(op.Opens))
	return true
}

// run closes watching when all nodes have answered or run out of time.
func (l *Live) run(ctx context.Context, w *watch, nodes []tree.Member, watching chan<- struct{}) {
	defer close(l.done)
	defer close(l.lines)
	defer w.close()
	var others sync.WaitGroup
	defer others.Wait()
	if l.filter.Children {
		l.s.setLive(l, true)
		defer l.s.setLive(l, false)
		close(watching)
		_ = w.run(ctx, l.ending, func(lines []byte) error { return l.send(ctx, lines) })
		return
	}
	r := &remotes{live: l, heard: map[dc.NodeID]bool{}, silent: map[dc.NodeID]bool{}}
	if len(l.filter.Nodes) > 0 {
		r.named = nodes
	}
	others.Go(func() { r.run(ctx, watching) })
	_ = w.run(ctx, nil, func(lines []byte) error { return l.send(ctx, lines) }) // it fails only when ctx ends
}

func (s *Service) setLive(l *Live, open bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lives[l] = true; !open {
		delete(s.lives, l)
	}
}

func (l *Live) send(ctx context.Context, lines []byte) error {
	select {
	case l.lines <- lines:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Next blocks until there are lines. It returns io.EOF after [Service.EndChildren].
func (l *Live) Next(ctx context.Context) ([]byte, error) {
	select {
	case lines, ok := <-l.lines:
		if !ok {
			return nil, io.EOF
		}
		return lines, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Close ends the stream on all nodes.
func (l *Live) Close() {
	l.cancel()
	<-l.done
}

// EndChildren ends the calling process's streams with [Filter.Children], after all that its descendants have done.
func (s *Service) EndChildren(ctx context.Context) error {
	p, err := s.caller(ctx, dc.VerbRead)
	if err != nil {
		return err
	}
	process := s.cfg.Spans.Process(p.PID)
	s.mu.Lock()
	lives := slices.Collect(maps.Keys(s.lives))
	s.mu.Unlock()
	lives = slices.DeleteFunc(lives, func(l *Live) bool {
		return process == nil || l.process != process.PID || l.uid != p.UID
	})
	if len(lives) == 0 {
		return dc.Errorf(dc.Invalid, "end", "", "this process has not opened live with the word children")
	}
	ctx, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	for _, l := range lives {
		for l.openFiles.Load() > 0 && retry.Sleep(ctx, time.Millisecond) {
		}
		l.end()
	}
	return nil
}

// remotes keeps a stream open to each other node that a Live asks.
type remotes struct {
	live  *Live
	named []tree.Member // by the filter; nil for all

	mu     sync.Mutex
	heard  map[dc.NodeID]bool // a stream is open, or being opened
	silent map[dc.NodeID]bool // the reader has been told that it is not heard
}

func (r *remotes) run(ctx context.Context, watching chan<- struct{}) {
	var streams sync.WaitGroup
	defer streams.Wait()
	for {
		all := r.members()
		r.mu.Lock()
		nodes := slices.DeleteFunc(slices.Clone(all), func(n tree.Member) bool {
			return n.ID == r.live.s.cfg.Node || r.heard[n.ID]
		})
		for _, n := range nodes {
			r.heard[n.ID] = true
		}
		r.mu.Unlock()
		started := watching
		watching = nil
		if len(nodes) > 0 {
			streams.Go(func() { r.stream(ctx, nodes, started) })
		} else if started != nil {
			close(started)
		}
		if !retry.Sleep(ctx, rejoinEvery+time.Duration(len(all))*time.Millisecond) {
			return
		}
	}
}

// members returns the nodes to ask. One that has been removed is not among them.
func (r *remotes) members() (all []tree.Member) {
	directory := r.live.s.cfg.Directory
	if r.named == nil {
		return directory.Members()
	}
	for _, n := range r.named {
		if n, ok := directory.Member(n.ID); ok {
			all = append(all, n)
		}
	}
	return all
}

// stream reads the streams of nodes to their end. It closes started, unless that is nil, when each has answered or
// failed. Nobody reads the Live before that, so until then lines are held here, where they cannot block the rest.
func (r *remotes) stream(ctx context.Context, nodes []tree.Member, started chan<- struct{}) {
	const maxHeld = 4 * dc.MiB
	waiting := map[dc.NodeID]bool{}
	for _, n := range nodes {
		waiting[n.ID] = true
	}
	var held []byte
	pass := func(n tree.Member, lines []byte) error {
		delete(waiting, n.ID)
		if started != nil {
			if held = append(held, lines...); len(waiting) > 0 && len(held) < maxHeld {
				return nil
			}
			close(started)
			started, lines, held = nil, held, nil
		}
		if len(lines) == 0 {
			return nil
		}
		return r.live.send(ctx, lines)
	}
	call := tree.Call{
		Method: dcpb.Trace_Live_FullMethodName, Nodes: nodes,
		Request: &dcpb.TraceLiveRequest{Filter: r.live.filter.encode()},
	}
	_ = tree.Stream(ctx, r.live.s.cfg.Fanout, call, // it fails only when ctx ends
		func(n tree.Member, reply *dcpb.TraceLiveReply) error {
			if note := r.note(n, true, nil); note != nil {
				return pass(n, append(note, reply.Lines...))
			}
			return pass(n, reply.Lines)
		},
		func(n tree.Member, err error) { _ = pass(n, r.note(n, false, err)) },
	)
}

// note records whether a node is heard, and returns a line if that is news to the reader.
func (r *remotes) note(n tree.Member, heard bool, err error) []byte {
	r.mu.Lock()
	news := r.silent[n.ID] == heard
	r.heard[n.ID], r.silent[n.ID] = heard, !heard
	r.mu.Unlock()
	if !news {
		return nil
	}
	note := SilentNote([]string{n.Name})
	if heard {
		note.Note = n.Name + " answers again"
	} else if err != nil {
		note.Note += ": " + err.Error()
	}
	return note.Append(nil, r.live.filter.JSON)
}
