package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// ErrReexec is returned by Run after `dcctl node restart`. Tasks are left running, and the caller is to run the
// installed binary.
var ErrReexec = errors.New("the daemon is to be restarted")

// daemonServer serves other nodes that finalize the cluster or restart this daemon.
type daemonServer struct {
	dcpb.UnimplementedDaemonServer
	n      *Node
	fanout *tree.Fanout

	deciding   sync.Mutex // one Restart at a time
	restarting atomic.Bool
}

// Finalize takes one step.
func (s *daemonServer) Finalize(_ context.Context, req *dcpb.DaemonFinalizeRequest) (*dcpb.DaemonFinalizeReply, error) {
	_, err := rpc.Authorize(req.Header, dc.VerbAdmin, "")
	v := later(parseFormat(req.FormatVersion), format012) // a leader of 0.12 does not say
	switch {
	case err != nil:
	case dc.FormatVersion.Before(v):
		err = dc.Errorf(dc.Unsupported, "finalize", "", "this node does not know the formats of %s", v)
	case req.Step == dcpb.DaemonFinalizeRequest_STEP_PREPARE:
		err = s.n.format.prepare(v)
	case req.Step == dcpb.DaemonFinalizeRequest_STEP_COMMIT:
		s.n.format.commit(v)
	}
	return &dcpb.DaemonFinalizeReply{FormatVersion: dc.FormatVersion.String()}, err
}

// Describe tells which run this is, and whether it does its part.
func (s *daemonServer) Describe(_ context.Context, req *dcpb.DaemonDescribeRequest) (*dcpb.DaemonDescribeReply, error) {
	if _, err := rpc.Authorize(req.Header, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	return &dcpb.DaemonDescribeReply{Run: s.n.history.daemon, NotReady: s.notReady()}, nil
}

func (s *daemonServer) notReady() string {
	switch n := s.n; {
	case s.restarting.Load():
		return "is being restarted"
	case !n.trees.serving.Load():
		return "is starting or stopping"
	case !chans.Closed(n.keeping.inherited.Settled()):
		return "is opening the files that its last daemon has left open"
	}
	for _, rec := range s.n.directory.wanted() {
		if m, ok := s.n.replicas.member(dc.GroupID(rec.Id)); !ok || m.group.Status().Leader == 0 {
			return fmt.Sprintf("has not heard from a leader of group %s", rec.Name)
		}
	}
	return ""
}

// Restart ends the node with ErrReexec.
func (s *daemonServer) Restart(ctx context.Context, req *dcpb.DaemonRestartRequest) (*dcpb.DaemonRestartReply, error) {
	if _, err := rpc.Authorize(req.Header, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	s.deciding.Lock()
	defer s.deciding.Unlock()
	if req.Run != s.n.history.daemon || s.restarting.Load() {
		return &dcpb.DaemonRestartReply{}, nil
	}
	version, err := s.checkInstalled(ctx)
	if err != nil {
		return nil, dc.Errorf(dc.Invalid, "restart", s.n.id.Name, "%v; the node keeps running", err)
	}
	// This is set before the peers are asked, so of two nodes that are told at once, at least one sees the other.
	s.restarting.Store(true)
	if !req.Force {
		if err := s.checkPeers(ctx); err != nil {
			s.restarting.Store(false)
			return nil, err
		}
	}
	s.n.log.Info("restarting", "installed", version)
	s.n.end(ErrReexec)
	return &dcpb.DaemonRestartReply{}, nil
}

// reloadOn restarts the daemon at a signal, until stop is called.
func (s *daemonServer) reloadOn(signals <-chan os.Signal) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	s.n.loops.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-signals:
			}
			if s.reload(ctx) {
				return
			}
		}
	})
	return stop
}

// reload ends the node with ErrReexec, unless the installed binary cannot take over.
func (s *daemonServer) reload(ctx context.Context) bool {
	version, err := s.checkInstalled(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.n.log.Error("cannot reload, so the node keeps running", "err", err)
		}
		return false
	}
	s.n.log.Info("restarting", "installed", version)
	s.restarting.Store(true)
	s.n.end(ErrReexec)
	return true
}

func (s *daemonServer) checkInstalled(ctx context.Context) (version string, err error) {
	if s.n.cfg.CheckInstalled == nil {
		return "", errors.New("the program that runs this node cannot restart itself")
	}
	if version, err = s.n.cfg.CheckInstalled(ctx); err != nil {
		return "", err
	}
	if format := s.n.directory.formatVersion(); !dc.KnowsFormat(version, format) {
		return "", fmt.Errorf("the installed dcd is version %s, but the cluster writes the formats of %s: "+
			"install that or a later one", version, format)
	}
	if !dc.KnowsFormat(version, dc.PreviousFormatVersion) {
		return "", fmt.Errorf("the installed dcd is version %s, but a node can go back only as far as %s",
			version, dc.PreviousFormatVersion)
	}
	return version, nil
}

// checkPeers fails unless all other voters of this node's groups are ready now. The status of the cluster, which dcctl
// goes by, shows a node as up for some seconds after it has stopped.
func (s *daemonServer) checkPeers(ctx context.Context) error {
	call := tree.Call{Method: dcpb.Daemon_Describe_FullMethodName, Request: &dcpb.DaemonDescribeRequest{}}
	listed := map[dc.NodeID]bool{s.n.id.Node: true}
	for _, m := range s.n.replicas.all() {
		for _, member := range m.group.Status().Members {
			if member.Voter && !listed[member.Node] {
				listed[member.Node] = true
				rec, _ := s.n.directory.node(member.Node)
				call.Nodes = append(call.Nodes, tree.Member{ID: member.Node, Name: rec.GetName()})
			}
		}
	}
	if len(call.Nodes) == 0 {
		return nil
	}
	answers, missing := tree.Gather[dcpb.DaemonDescribeReply](ctx, s.fanout, call)
	for _, m := range missing {
		if !errors.Is(m.Err, dc.Unsupported) { // that is the answer of a running node of 0.11
			return dc.Errorf(dc.Busy, "", "", "node %s does not answer", m.Node.Name)
		}
	}
	for _, a := range answers {
		if a.Reply.NotReady != "" {
			return dc.Errorf(dc.Busy, "", "", "node %s %s", a.Node.Name, a.Reply.NotReady)
		}
	}
	return nil
}
