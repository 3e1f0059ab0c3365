package node

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// SocketName is the admin socket in a node's directory.
const SocketName = "dcd.sock"

// statusTimeout bounds the wait for meta's leader before the node answers with what it knows itself.
const statusTimeout = 2 * time.Second

// adminServer answers dcctl on the unix socket. See [Node.admitToSocket] for who may call it.
type adminServer struct {
	dcpb.AdminServer // of the trees
	n                *Node
}

// Status describes the cluster; without an answer of meta's leader, as this node knows it.
func (a *adminServer) Status(ctx context.Context, _ *dcpb.AdminStatusRequest) (*dcpb.AdminStatusReply, error) {
	n := a.n
	reply := n.newStatus()
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	st, err := n.meta.ClusterStatus(ctx)
	if err == nil {
		reply.Nodes, reply.Groups, reply.Links = st.Nodes, st.Groups, st.Links
		reply.Tolerance = st.Tolerance
		return reply, nil
	}
	n.log.Debug("status without meta", "err", err)
	n.knownStatus(reply)
	return reply, nil
}

func (n *Node) newStatus() *dcpb.AdminStatusReply {
	return &dcpb.AdminStatusReply{
		Cluster: n.id.Cluster, Version: Version + " (" + Commit + ")", Node: n.id.Name, Mount: n.mountPath(),
		FormatVersion: n.directory.formatVersion().String(),
		Finalized:     !n.directory.finalizedTo().Before(dc.FormatVersion),
		Restoring:     n.directory.snapshot().UnfinishedRestore(),
	}
}

// knownStatus fills in what this node knows without asking anybody.
func (n *Node) knownStatus(reply *dcpb.AdminStatusReply) {
	reply.Stale, reply.Links = true, n.links.faults()
	m := n.directory.snapshot()
	for _, rec := range m.Nodes {
		node := &dcpb.AdminNode{Id: rec.Id, Name: rec.Name, Address: rec.Address, State: "unknown", Labels: rec.Labels}
		node.Version, node.Worker = dc.RunningVersion(rec.Version), rec.Worker
		node.Notices = n.greeter.noticesOf(dc.NodeID(rec.Id))
		switch {
		case rec.Removed:
			node.State = "removed"
		case rec.Id == uint64(n.id.Node):
			node.State, node.Notices = "up", n.notices()
			node.FreeBytes, node.TotalBytes = n.space.sizes()
		}
		reply.Nodes = append(reply.Nodes, node)
	}
	for _, rec := range m.Groups {
		g := &dcpb.AdminGroup{Id: rec.Id, Name: rec.Name, Kind: rec.Kind, Want: rec.Want}
		own := &dcpb.MetaReplicaState{}
		if member, ok := n.replicas.member(dc.GroupID(rec.Id)); ok {
			own = member.state(n.id.Node)
			g.Leader, g.Term, g.Commit = own.Leader, own.Term, own.Commit
		}
		for _, id := range rec.Nodes {
			r := &dcpb.AdminReplica{Node: id, Role: "wanted", Health: "unknown"}
			if id == uint64(n.id.Node) && own.Group != 0 {
				r.Role, r.Applied, r.Receiving = "voter", own.Applied, own.Receiving
			}
			g.Replicas = append(g.Replicas, r)
		}
		reply.Groups = append(reply.Groups, g)
	}
}

// tokenAddresses is how many nodes a join token names.
const tokenAddresses = 3

// Token makes a join token.
func (a *adminServer) Token(ctx context.Context, req *dcpb.AdminTokenRequest) (*dcpb.AdminTokenReply, error) {
	addresses := []string{a.n.address}
	for _, rec := range a.n.directory.snapshot().Nodes {
		if !rec.Removed && !rec.Worker && rec.Id != uint64(a.n.id.Node) && len(addresses) < tokenAddresses {
			addresses = append(addresses, rec.Address)
		}
	}
	t := pki.NewToken(a.n.id.Fingerprint(), addresses)
	life := time.Duration(req.TtlMs) * time.Millisecond
	terms := client.TokenTerms{Life: life, Uses: req.Uses, Worker: req.Worker, Labels: req.Labels}
	if user, _ := ctx.Value(socketUserKey{}).(socketUser); user.revocable {
		terms.Maker = new(policy.Subject(user.Principal))
	}
	hash := pki.Hash(t.Secret[:])
	expires, err := a.n.meta.MintTokenWith(ctx, hash, terms)
	if err != nil {
		return nil, err
	}
	return &dcpb.AdminTokenReply{
		Token: t.String(), ExpiresMs: expires.UnixMilli(), Uses: req.Uses, Worker: req.Worker, Id: pki.TokenID(hash),
	}, nil
}

// Tokens lists the join tokens that are still valid.
func (a *adminServer) Tokens(ctx context.Context, _ *dcpb.AdminTokensRequest) (*dcpb.AdminTokensReply, error) {
	tokens, err := a.n.meta.Tokens(ctx)
	return &dcpb.AdminTokensReply{Tokens: tokens}, err
}

// RevokeToken ends a join token.
func (a *adminServer) RevokeToken(
	ctx context.Context, req *dcpb.AdminRevokeTokenRequest,
) (*dcpb.AdminRevokeTokenReply, error) {
	return &dcpb.AdminRevokeTokenReply{}, a.n.meta.RevokeToken(ctx, req.Id)
}

// Drain sets or clears a node's drain mark, or begins to decommission it.
func (a *adminServer) Drain(ctx context.Context, req *dcpb.AdminDrainRequest) (*dcpb.AdminDrainReply, error) {
	if req.Decommission {
		return &dcpb.AdminDrainReply{}, a.n.meta.Decommission(ctx, req.Node)
	}
	return &dcpb.AdminDrainReply{}, a.n.meta.Drain(ctx, req.Node, req.Drain)
}

// MoveGroup changes where a group should be.
func (a *adminServer) MoveGroup(ctx context.Context, req *dcpb.AdminMoveGroupRequest) (*dcpb.AdminMoveGroupReply, error) {
	return &dcpb.AdminMoveGroupReply{}, a.n.meta.MoveGroup(ctx, client.GroupMove{
		Group: req.Group, From: req.From, To: req.To, Leader: req.Leader, Automatic: req.Automatic, Force: req.Force,
	})
}

// Remove takes a node out of the cluster.
func (a *adminServer) Remove(ctx context.Context, req *dcpb.AdminRemoveRequest) (*dcpb.AdminRemoveReply, error) {
	if req.Force {
		return &dcpb.AdminRemoveReply{}, a.n.meta.ForceRemoveNode(ctx, req.Node)
	}
	return &dcpb.AdminRemoveReply{}, a.n.meta.RemoveNode(ctx, req.Node)
}

// listenUnix opens the admin socket. A path too long for a socket address is reached through its directory's descriptor.
func listenUnix(dir string) (net.Listener, error) {
	path := filepath.Join(dir, SocketName)
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, dc.Wrap(err, "open admin socket", path)
	}
	bind := path
	if len(path) >= len(unix.RawSockaddrUnix{}.Path) {
		d, err := os.Open(dir)
		if err != nil {
			return nil, dc.Wrap(err, "open admin socket", path)
		}
		defer d.Close()
		bind = filepath.Join("/proc/self/fd", strconv.Itoa(int(d.Fd())), SocketName)
	}
	lis, err := net.ListenUnix("unix", &net.UnixAddr{Name: bind, Net: "unix"})
	if err != nil {
		return nil, dc.Wrap(err, "open admin socket", path)
	}
	lis.SetUnlinkOnClose(false) // by then bind may mean something else; the next start removes it
	if err := os.Chmod(path, 0o666); err != nil {
		_ = lis.Close()
		return nil, dc.Wrap(err, "open admin socket", path)
	}
	return lis, nil
}

func newAdminServer(n *Node) *grpc.Server {
	creds := peerCreds{inProcess: n.cfg.AdminListener != nil}
	s := grpc.NewServer(grpc.Creds(creds), grpc.UnaryInterceptor(n.serveCall), grpc.StreamInterceptor(n.serveStream),
		grpc.MaxRecvMsgSize(dc.MaxTopicLargePublishBytes)) // the restore of a topic sends its messages whole
	dcpb.RegisterAdminServer(daemonServices{s, n.id.Node}, &adminServer{n.trees.admin, n})
	dcpb.RegisterUpgradeServer(daemonServices{s, n.id.Node}, upgradeServer{n: n})
	for _, t := range n.trees.opened {
		if t.RegisterAdmin != nil {
			t.RegisterAdmin(daemonServices{s, n.id.Node})
		}
	}
	dcpb.RegisterAuthorityServer(daemonServices{s, n.id.Node}, certAdmin{n: n})
	return s
}

// leaveTimeToAnswer ends a call a little before its caller gives up, so that the caller learns what it waited for.
func leaveTimeToAnswer(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, deadline.Add(-time.Until(deadline)/10))
}

// ucred is who is at the other end of a unix socket, as the kernel says.
type ucred struct{ uid, pid uint32 }

// AuthType implements credentials.AuthInfo.
func (ucred) AuthType() string { return "peercred" }

// peerCreds asks the kernel who connected.
type peerCreds struct{ inProcess bool }

var _ credentials.TransportCredentials = peerCreds{}

// ClientHandshake is not used: the daemon does not call itself.
func (peerCreds) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("a server's credentials only")
}

// ServerHandshake reads SO_PEERCRED, unix(7).
func (p peerCreds) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if p.inProcess {
		return c, ucred{uid: uint32(os.Geteuid())}, nil
	}
	u, ok := c.(*net.UnixConn)
	if !ok {
		return nil, nil, errors.New("not a unix socket")
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return nil, nil, err
	}
	var cred *unix.Ucred
	var credErr error
	if err := raw.Control(func(fd uintptr) { cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); err != nil {
		return nil, nil, err
	}
	if credErr != nil {
		return nil, nil, credErr
	}
	return c, ucred{cred.Uid, uint32(cred.Pid)}, nil
}

// Info implements credentials.TransportCredentials.
func (peerCreds) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "peercred"}
}

// Clone implements credentials.TransportCredentials.
func (p peerCreds) Clone() credentials.TransportCredentials { return p }

// OverrideServerName implements credentials.TransportCredentials.
func (peerCreds) OverrideServerName(string) error { return nil }
