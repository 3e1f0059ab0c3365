package main

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"math"
	"net"
	"os"
	"runtime"
	"runtime/pprof"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
	"missingos/srv/pki"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	machine "missingos/storage/machine/meta"
)

const (
	clusterName  = "scale"
	version      = "0.16.0"
	minNodes     = 20
	zones        = 3
	nodesPerRack = 40
	// nodesPerGroup holds until the cluster has all the groups that it can have.
	nodesPerGroup = 10
	maxGroups     = dc.MaxKVGroups + dc.MaxTopicRaftGroups + file.MaxGroups
	// deadAfter is short, so that nodes die within a run.
	deadAfter    = 6 * time.Second
	streamWindow = 4 << 20
	connWindow   = 16 << 20
)

// A greeting tells the nodes how to reach the leader.
type greeting struct {
	Address       string
	CACert, CAKey []byte
}

// startLeader makes a meta group with its nodes and groups, and leads it until stop is called.
func startLeader(nodes int) (kind replica.Kind, g greeting, stop func(), err error) {
	ca, err := pki.NewAuthority(clusterName)
	if err == nil {
		g.CACert, g.CAKey, err = ca.Marshal()
	}
	if err != nil {
		return kind, g, nil, err
	}
	var r *replica.Memory
	kind = meta.New(meta.Config{DeadAfter: deadAfter, Local: func() (replica.Replica, bool) { return r, true }}).Kind()
	kind.Machine = func() storage.Machine { return quickJoins{} }
	r = replica.NewMemory(dc.MetaGroup, replica.Kind{Machine: kind.Machine, Applied: kind.Applied})
	if err := seed(r, nodes, g); err != nil {
		return kind, g, nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var leading sync.WaitGroup
	leading.Go(func() { kind.Lead(ctx, r) })
	return kind, g, func() { cancel(); leading.Wait() }, nil
}

// processTime is the user and system time of this process so far.
func processTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for bad arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// serveLeader runs the leader. It answers each line of in with its processor time so far, and ends when in does.
func serveLeader(c config, in io.Reader, out io.Writer) error {
	kind, g, stop, err := startLeader(c.Nodes)
	if err != nil {
		return err
	}
	defer stop()
	id, err := identity(g, 1)
	if err != nil {
		return err
	}
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer serve(lis, id, kind)()
	g.Address = lis.Addr().String()
	answers := json.NewEncoder(out)
	if err := answers.Encode(g); err != nil {
		return err
	}
	return answerSamples(c, in, answers)
}

func answerSamples(c config, in io.Reader, answers *json.Encoder) error {
	for lines, first := bufio.NewScanner(in), true; lines.Scan(); first = false {
		pprof.StopCPUProfile()
		if first {
			runtime.GC() // of the setup
		}
		if first && c.Profile != "" {
			f, err := os.Create(c.Profile)
			if err != nil {
				return err
			}
			defer f.Close()
			if err := pprof.StartCPUProfile(f); err != nil {
				return err
			}
		}
		if err := answers.Encode(processTime()); err != nil {
			return err
		}
	}
	return nil
}

// serve is a daemon's server, except that a certificate may speak for any node, because nodes share connections.
func serve(lis net.Listener, id *pki.Identity, kind replica.Kind) (stop func()) {
	admit := &rpc.Admit{Open: map[string]bool{
		dcpb.Meta_Heartbeat_FullMethodName: true, dcpb.Meta_Register_FullMethodName: true,
		dcpb.Meta_NodeChanges_FullMethodName: true, dcpb.Meta_Watch_FullMethodName: true,
	}}
	unary := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		from, _ := peer.FromContext(ctx)
		if _, ok := id.Peer(from.AuthInfo.(credentials.TLSInfo).State); !ok {
			return nil, rpc.ToStatus(dc.Errorf(dc.Denied, "admit", "", "the peer has no certificate"))
		}
		return admit.Unary(ctx, req, info, next)
	}
	carried := rpc.NewLocal()
	small := rpc.NewMuxServer(carried, unary)
	server := grpc.NewServer(
		grpc.Creds(small.Credentials(id.Server(func(dc.NodeID) error { return nil }))),
		grpc.UnaryInterceptor(unary), grpc.StreamInterceptor(admit.Stream),
		grpc.InitialWindowSize(streamWindow), grpc.InitialConnWindowSize(connWindow),
	)
	kind.Register(carried)
	kind.Register(server)
	go func() { _ = server.Serve(lis) }()
	return func() { server.Stop(); small.Close() }
}

func identity(g greeting, n dc.NodeID) (*pki.Identity, error) {
	ca, err := pki.LoadAuthority(clusterName, g.CACert, g.CAKey)
	if err != nil {
		return nil, err
	}
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	csr, err := pki.NewRequest(key)
	if err != nil {
		return nil, err
	}
	cert, err := ca.Sign(csr, n)
	if err != nil {
		return nil, err
	}
	return pki.NewIdentity(clusterName, n, n.String(), key, cert, g.CACert)
}

// seed stores the nodes, in zones and racks, and groups of three replicas on them. Addresses are never dialled.
func seed(r *replica.Memory, nodes int, g greeting) error {
	ctx := context.Background()
	first := &command.MetaNode{Id: 1, Name: "node-1", Address: "node-1.invalid:7770"}
	err := meta.Bootstrap(ctx, r, &command.MetaInit{Cluster: clusterName, CaCert: g.CACert, CaKey: g.CAKey, Node: first})
	propose := func(c *command.MetaCommand) {
		c.Version = machine.Version
		if body, _ := proto.Marshal(c); err == nil {
			_, err = r.Propose(ctx, r.NewID(), body)
		}
	}
	for n := 1; n <= nodes; n++ {
		name := fmt.Sprint("node-", n)
		address, hash := name+".invalid:7770", pki.Hash([]byte(name))
		if n > 1 {
			token := &command.MetaMintToken{Hash: hash, ExpiresMs: math.MaxInt64}
			propose(&command.MetaCommand{Op: &command.MetaCommand_MintToken{MintToken: token}})
			admit := &command.MetaAdmit{Hash: hash, KeyHash: hash, Name: name, Address: address}
			propose(&command.MetaCommand{Op: &command.MetaCommand_Admit{Admit: admit}})
		}
		zone, rack := fmt.Sprint("zone-", n%zones), fmt.Sprint("rack-", n/zones/nodesPerRack)
		labels := map[string]string{"zone": zone, "rack": rack}
		register := &command.MetaRegister{Node: uint64(n), Address: address, Version: version, SetLabels: labels}
		propose(&command.MetaCommand{Op: &command.MetaCommand_Register{Register: register}})
	}
	for i := range uint64(min(nodes/nodesPerGroup, maxGroups)) {
		group := &command.MetaGroup{
			Name: fmt.Sprint("kv/", i+1), Kind: dc.KindKV, Want: 3, Nodes: []uint64{3*i + 2, 3*i + 3, 3*i + 4},
		}
		propose(&command.MetaCommand{Op: &command.MetaCommand_AddGroup{AddGroup: group}})
	}
	return err
}

// quickJoins is the real state machine with two shortcuts for the setup: a join does not search the nodes for its
// name, and a new token removes the earlier ones.
type quickJoins struct{ machine.Machine }

func (m quickJoins) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	var c command.MetaCommand
	if err := proto.Unmarshal(body, &c); err != nil {
		return nil, err
	}
	switch {
	case c.GetAdmit() != nil:
		tx = withoutScans{tx}
	case c.GetMintToken() != nil:
		tx = endOfTime{tx}
	}
	return m.Machine.Apply(tx, body)
}

type withoutScans struct{ storage.Tx }

func (withoutScans) Scan(storage.Span) iter.Seq2[[]byte, []byte] {
	return func(func(key, value []byte) bool) {}
}

type endOfTime struct{ storage.Tx }

func (endOfTime) Clock() int64 { return math.MaxInt64 }
