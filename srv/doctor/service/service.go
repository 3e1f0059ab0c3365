// Package service has every node examine itself for `dcctl doctor`. It does nothing until it is asked, and needs no
// quorum.
package service

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/fs/metricsfs"
	"missingos/scheduler/driver"
	"missingos/scheduler/driver/network"
	"missingos/srv/dc"
	"missingos/srv/doctor"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/guard"
	"missingos/srv/metrics"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage/block"
)

const (
	// maxPeers is how many nodes each node connects to. Up to one more than that, all pairs are tried.
	maxPeers    = 128
	peerTimeout = 4 * time.Second
	nodeTimeout = peerTimeout + 3*time.Second
)

// A Service examines this node, and asks the others.
type Service struct {
	doctorpb.UnimplementedDoctorServer
	doctorpb.UnimplementedNodeServer
	Env   *tree.Env
	Tasks *driver.Driver // nil if the node runs no tasks
	// OpenWeb says that the node has a web listener that serves callers who have not signed in.
	OpenWeb bool
	// Metrics has the alerts.
	Metrics metrics.Reader
	// Disks has the disks that hold blocks. It is optional.
	Disks *block.Set

	port trialPort
}

// Guard lets workers try the ports of other nodes.
func (s *Service) Guard() guard.Table {
	return guard.Table{doctorpb.Node_OpenPort_FullMethodName: {Class: guard.Node}}
}

// Close closes the port that OpenPort has opened.
func (s *Service) Close(context.Context) error {
	s.port.close()
	return nil
}

// Register adds what other nodes call.
func (s *Service) Register(r grpc.ServiceRegistrar) { doctorpb.RegisterNodeServer(r, s) }

// RegisterAdmin adds what dcctl calls.
func (s *Service) RegisterAdmin(r grpc.ServiceRegistrar) { doctorpb.RegisterDoctorServer(r, s) }

// ExamineAll implements doctorpb.DoctorServer.
func (s *Service) ExamineAll(_ *doctorpb.ExamineRequest, out doctorpb.Doctor_ExamineAllServer) error {
	nodes := s.Env.Directory.Members()
	if self, _ := s.Env.Directory.Member(s.Env.Node); s.Env.Worker { // others would refuse it
		nodes = []tree.Member{self}
	}
	ctx, fail := context.WithCancelCause(out.Context())
	defer fail(nil)
	examined := make(chan []*doctorpb.Facts)
	go func() {
		defer close(examined)
		inWaves(ctx, nodes, func(wave []tree.Member) { examined <- s.examineWave(ctx, wave, len(nodes) > tree.MaxDirect) })
	}()
	for wave := range examined {
		for _, facts := range wave {
			if err := out.Send(facts); err != nil {
				fail(err)
			}
		}
	}
	return context.Cause(ctx)
}

// Alerts implements doctorpb.DoctorServer. Every local user may call it, and gets what the file would show.
func (s *Service) Alerts(ctx context.Context, req *doctorpb.AlertsRequest) (*doctorpb.AlertsReply, error) {
	if s.Metrics == nil {
		return s.UnimplementedDoctorServer.Alerts(ctx, req)
	}
	path := "metrics/alerts"
	if req.Json {
		path += ".json"
	}
	who, err := s.Env.HealthReader(ctx, path)
	if err != nil {
		return nil, err
	}
	alerts, missing, err := s.Metrics.Alerts(dc.WithPrincipal(ctx, who))
	return &doctorpb.AlertsReply{Text: metricsfs.FormatAlerts(alerts, missing, req.Json)}, err
}

// Examine implements doctorpb.NodeServer.
func (s *Service) Examine(ctx context.Context, req *doctorpb.ExamineRequest) (*doctorpb.Facts, error) {
	env := s.Env
	if err := env.Authorize(rpc.Principal(req.Header), dc.VerbAdmin, "doctor"); err != nil {
		return nil, err
	}
	var facts *doctorpb.Facts
	var ports portResults
	var noImages string
	var sandboxGaps []string
	var filesystems []*doctorpb.Filesystem
	var measuring sync.WaitGroup
	members := env.Directory.Members()
	measuring.Go(func() { facts = doctor.Machine(env.Dir) })
	measuring.Go(func() { filesystems = doctor.Filesystems(s.dirs()...) })
	measuring.Go(func() { ports = s.tryPorts(ctx, choosePeers(members, env.Node, maxPortPeers)) })
	if s.Tasks != nil && s.Tasks.Sandboxes() {
		measuring.Go(func() { noImages, sandboxGaps = s.trySandboxes(ctx) })
	}
	peers := choosePeers(members, env.Node, maxPeers)
	missing := s.tryPeers(ctx, peers, choosePeers(members, env.Node, maxPortPeers))

	measuring.Wait()
	facts.NoImages, facts.KernelGaps = noImages, append(facts.KernelGaps, sandboxGaps...)
	facts.PortsTried, facts.PortsBlocked = ports.tried, ports.blocked
	facts.Node, facts.Peers, facts.ClockAheadMs = env.Name, uint32(len(peers)), env.ClockOffset().Milliseconds()
	facts.Disk.ReserveBytes, facts.MissingControllers = env.Disk().Reserve, nil
	facts.Disk.Shortage, facts.Filesystems = env.Disk().Shortage, filesystems
	facts.WebWithoutLogin = s.OpenWeb && env.Auth.Rules().Enforce()
	if env.NoMount {
		facts.FuseProblem, facts.Indexed = "", false
	}
	if s.Tasks != nil {
		facts.RunsTasks, facts.NoDisks = true, s.Tasks.WhyNoDisks()
		facts.DeviceGaps, facts.NoBuilds = s.Tasks.DeviceGaps(), s.Tasks.WhyNoBuilds()
		facts.TrialGaps, facts.Automounts = s.Tasks.TrialGaps(), s.Tasks.UnfollowedAutomounts()
		facts.Sandboxes, facts.MissingControllers = s.Tasks.Sandboxes(), s.Tasks.MissingControllers()
		if facts.Contains = env.Worker || env.Auth.Rules().Enforce(); facts.Contains {
			facts.ContainmentGaps = s.Tasks.ContainmentGaps()
		}
	}
	for _, m := range missing {
		facts.Unreachable = append(facts.Unreachable,
			&doctorpb.Unreachable{Node: m.Node.Name, Address: m.Node.Address, Reason: m.Err.Error()})
	}
	return facts, nil
}

// dirs lists the node's directory, and those of its further disks that work.
func (s *Service) dirs() []string {
	dirs := []string{s.Env.Dir}
	if s.Disks == nil {
		return dirs
	}
	for i, disk := range s.Disks.Disks() {
		if i > 0 && disk.State.Working() {
			dirs = append(dirs, disk.Dir)
		}
	}
	return dirs
}

// trySandboxes tells why images cannot run, and what the kernel lacks for users and networks. It leaves out what it has
// not found within peerTimeout, since the kernel may first have to load modules.
func (s *Service) trySandboxes(ctx context.Context) (noImages string, gaps []string) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	probed := make(chan []string, 1)
	go func() {
		gaps := s.Tasks.KernelGaps()
		if err := network.Probe(); err != nil {
			gaps = append(gaps, "a private network cannot be made: "+err.Error()+
				"; install the modules veth, nf_tables and af_packet")
		}
		probed <- gaps
	}()
	var trial sync.WaitGroup
	trial.Go(func() { noImages = s.Tasks.WhyNoImages(ctx) })
	select {
	case gaps = <-probed:
	case <-ctx.Done():
	}
	trial.Wait()
	return noImages, gaps
}

// choosePeers returns the other members or, if they are too many, some at even distances from self. Every member is
// then called by as many nodes as it calls. The result is never nil, which would mean all nodes.
func choosePeers(members []tree.Member, self dc.NodeID, most int) []tree.Member {
	own := slices.IndexFunc(members, func(m tree.Member) bool { return m.ID == self })
	others := len(members) - 1
	peers := make([]tree.Member, min(others, most))
	for i := range peers {
		peers[i] = members[(own+1+i*others/len(peers))%len(members)]
	}
	return peers
}
