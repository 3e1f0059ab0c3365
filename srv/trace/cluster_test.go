package trace

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

const (
	ann, eve, anonymous = 1001, 1003, 65000
	nodes               = 3
)

// A cluster is three services that call each other in process. Its slices are indexed by node id.
type cluster struct {
	services [nodes + 1]*Service
	locals   [nodes + 1]*rpc.Local
	down     [nodes + 1]atomic.Bool
	removed  [nodes + 1]atomic.Bool
}

func (c *cluster) Members() (all []tree.Member) {
	for id := range dc.NodeID(nodes) {
		if !c.removed[id+1].Load() {
			all = append(all, tree.Member{ID: id + 1, Name: (id + 1).String()})
		}
	}
	return all
}

func (c *cluster) Member(id dc.NodeID) (tree.Member, bool) { return c.Named(id.String()) }

func (c *cluster) Named(name string) (tree.Member, bool) {
	i := slices.IndexFunc(c.Members(), func(m tree.Member) bool { return m.Name == name })
	return c.Members()[max(i, 0)], i >= 0
}

// start gives the settings to n1.
func start(t *testing.T, settings Settings) *cluster {
	c := &cluster{}
	for _, m := range c.Members() {
		s, err := New(Config{
			Settings: settings, Node: m.ID, Spans: span.NewRecorder(), Directory: c,
			Fanout:   &tree.Fanout{Self: m.ID, OnNode: c.onNode, Members: c.Members},
			Replicas: func(dc.GroupID) []dc.NodeID { return []dc.NodeID{1, 2, 3} },
			Access:   tree.Access{Authorize: dc.Authorize},
			Now:      time.Now, Anonymous: anonymous, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		c.services[m.ID], c.locals[m.ID], settings = s, rpc.NewLocal(), Settings{}
		s.Register(c.locals[m.ID])
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, s := range c.services[1:] {
		running.Go(func() { s.Run(t.Context()) })
	}
	return c
}

func (c *cluster) onNode(ctx context.Context, n dc.NodeID, call client.Call) error {
	if c.down[n].Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	p, _ := dc.PrincipalOf(ctx)
	return call(ctx, c.locals[n], &dcpb.Header{Principal: rpc.PrincipalHeader(p)})
}

func (c *cluster) spans(n dc.NodeID) *span.Recorder { return c.services[n].cfg.Spans }

func as(t *testing.T, uid uint32) context.Context {
	return dc.WithPrincipal(t.Context(), dc.Principal{UID: uid, Node: 1})
}

// put records what a put on n1 does when it travels in a batch to the leader n2, and commits as entry index.
func (c *cluster) put(op span.Op, index dc.Index) span.ID {
	op.ID, op.Name, op.Start = span.NewID(), "write", c.spans(1).Now()
	batch := span.Context{Recorder: c.spans(1), Trace: op.ID, Parent: op.ID.Low}.Start(span.Batch)
	batch.Link = span.NewID()
	call := span.Context{Recorder: c.spans(1), Trace: batch.Link}.Start(span.Call)
	call.Peer, call.Group = 2, 5
	serve := c.spans(2).FromHeader(call.Context().Header()).Start(span.Serve)
	serve.Text = dcpb.KV_Put_FullMethodName
	commit := serve.Context().Start(span.Commit)
	commit.Group, commit.First = 5, index
	for _, step := range []struct {
		node dc.NodeID
		kind span.Kind
	}{{2, span.Sync}, {3, span.Sync}, {2, span.Apply}} {
		time.Sleep(time.Microsecond)
		c.spans(step.node).RecordLog(step.kind, 5, index&^1, index|1, c.spans(step.node).Now())
	}
	for _, s := range []*span.Active{&commit, &serve, &call, &batch} {
		s.End(nil)
	}
	c.spans(1).RecordOp(&op)
	return op.ID
}

// outline lists the spans of a trace as NAME@NODE, with a dot for each level.
func outline(t *Trace) (lines []string) {
	for _, s := range t.Spans {
		lines = append(lines, "........"[:min(s.Depth, 8)]+s.Name+"@"+s.Node)
	}
	return lines
}

var putOutline = []string{
	"mount@n1", ".batch@n1", "..client@n1", "...leader@n2", "....commit@n2",
	".....log sync@n2", ".....follower log sync@n3", ".....apply@n2",
}
