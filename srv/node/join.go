package node

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/meta"
	"missingos/srv/pki"
	"missingos/srv/rpc"
	"missingos/storage/command"
	metamachine "missingos/storage/machine/meta"
)

// bootstrapFile holds the first command of a new cluster, the authority's key among it, until the first run has replicated it.
const bootstrapFile = "bootstrap"

// joinTimeout bounds the conversation with one node that is asked to admit this one.
const joinTimeout = 15 * time.Second

// callBackAttempts is how often a joining node asks to be called back. The cluster waits only briefly for each call.
const callBackAttempts = 3

// A Setup describes a directory that is to become a node. Only Dir is needed.
type Setup struct {
	Dir       string
	Name      string // default: the host name
	Listen    string // default: all interfaces, at the port of Advertise or of DefaultListen
	Advertise string // the host:port that other nodes dial; default: Listen, or an address of this machine
	Mount     string
	// NoCallBack joins without listening, and so without the proof that the cluster can reach the node.
	NoCallBack bool
	// Enforce, if set, has Init make a cluster in mode enforce.
	Enforce *FirstAdmin
	// Dialer, if set, opens the connections of Join in place of TCP (tests).
	Dialer interface {
		Dial(network, address string) (net.Conn, error)
	}
}

// Init makes dir the first node of a new cluster.
func Init(dir, listen, name, mount string) (*pki.Identity, error) {
	id, _, err := Setup{Dir: dir, Listen: listen, Name: name, Mount: mount}.Init()
	return id, err
}

// Init makes s.Dir the first node of a new cluster, and tells the address that other nodes will dial.
func (s Setup) Init() (_ *pki.Identity, address string, _ error) {
	return s.initAs(dc.FormatVersion.String())
}

// InitUnfinalized is Init for tests. The cluster is like one of release 0.11 whose nodes have been upgraded.
func InitUnfinalized(dir, listen, name, mount string) (*pki.Identity, error) {
	id, _, err := Setup{Dir: dir, Listen: listen, Name: name, Mount: mount}.initAs("")
	return id, err
}

// InitFormat012 is Init for tests. The cluster is like one of release 0.12 whose nodes have been upgraded.
func InitFormat012(dir, listen, name, mount string) (*pki.Identity, error) {
	return InitFormat(dc.Format012, dir, listen, name, mount)
}

// InitFormat is Init for tests. The cluster is like one of the release of f whose nodes have been upgraded.
func InitFormat(f dc.Format, dir, listen, name, mount string) (*pki.Identity, error) {
	id, _, err := Setup{Dir: dir, Listen: listen, Name: name, Mount: mount}.initAs(f.Version().String())
	return id, err
}

func (s Setup) initAs(format string) (_ *pki.Identity, address string, _ error) {
	config, err := s.config()
	if err != nil {
		return nil, "", err
	}
	address = cmp.Or(config.Advertise, advertised(config.Listen, nil))
	id, err := createCluster(s.Dir, 1, s.Name, address, format, config, s.Enforce)
	return id, address, err
}

// config is the configuration file of the new node.
func (s Setup) config() (stored, error) {
	c := Config{Dir: s.Dir, Listen: s.Listen, Advertise: s.Advertise}
	if err := c.Validate(); err != nil {
		return stored{}, err
	}
	config := stored{Listen: cmp.Or(s.Listen, DefaultListen), Mount: s.Mount}
	if _, port, err := net.SplitHostPort(s.Advertise); err == nil {
		config.Listen, config.Advertise = cmp.Or(s.Listen, ":"+port), s.Advertise
	}
	return config, nil
}

// createCluster makes dir the only node of a new cluster, with the id node.
func createCluster(
	dir string, node dc.NodeID, name, address, format string, config stored, admin *FirstAdmin,
) (*pki.Identity, error) {
	unlock, name, err := claim(dir, name)
	if err != nil {
		return nil, err
	}
	defer unlock()
	cluster := pki.NewClusterID()
	ca, err := pki.NewAuthority(cluster)
	if err != nil {
		return nil, err
	}
	caCert, caKey, err := ca.Marshal()
	if err != nil {
		return nil, err
	}
	key, err := pki.CreateKey(dir)
	if err != nil {
		return nil, err
	}
	cert, keyHash, err := firstCertificate(ca, key, node, format != "")
	if err != nil {
		return nil, err
	}
	id, err := pki.NewIdentity(cluster, node, name, key, cert, caCert)
	if err != nil {
		return nil, err
	}
	auth, err := admin.save(dir)
	if err != nil {
		return nil, err
	}
	first, err := marshalSummed(&command.MetaInit{
		Cluster: cluster, CaCert: caCert, CaKey: caKey, Format: format, Auth: auth,
		Node: &command.MetaNode{Id: uint64(node), Name: name, Address: address, KeyHash: keyHash},
	})
	if err != nil {
		return nil, dc.Wrap(err, "init", dir)
	}
	if err := pki.WriteFile(filepath.Join(dir, bootstrapFile), first); err != nil {
		return nil, err
	}
	m := &dcpb.MetaMap{
		Nodes: []*dcpb.MetaMapNode{{Id: uint64(node), Name: name, Address: address, KeyHash: keyHash}},
		Groups: []*dcpb.MetaMapGroup{{
			Id: uint64(dc.MetaGroup), Name: "meta", Kind: dc.KindMeta, Nodes: []uint64{uint64(node)}, Format: format,
		}},
	}
	return id, settle(dir, id, m, config)
}

// Join makes dir a node of the cluster that issued token, without a call back. See [Setup.Join].
func Join(ctx context.Context, dir, token, listen, name, mount string) (*pki.Identity, error) {
	id, _, err := Setup{Dir: dir, Listen: listen, Name: name, Mount: mount, NoCallBack: true}.Join(ctx, token)
	return id, err
}

// Join makes s.Dir a node of the cluster that issued token, and tells the address that other nodes will dial. A join
// that was refused or interrupted may be repeated with the same token.
func (s Setup) Join(ctx context.Context, token string) (_ *pki.Identity, address string, _ error) {
	t, err := pki.ParseToken(token)
	if err != nil {
		return nil, "", err
	}
	config, err := s.config()
	if err != nil {
		return nil, "", err
	}
	unlock, name, err := claim(s.Dir, s.Name)
	if err != nil {
		return nil, "", err
	}
	defer unlock()
	key, err := pki.CreateKey(s.Dir)
	if err != nil {
		return nil, "", err
	}
	req := &dcpb.JoinRequest{Secret: t.Secret[:], Name: name, Version: Version, CallBack: !s.NoCallBack}
	if req.Csr, err = pki.NewRequest(key); err != nil {
		return nil, "", err
	}
	reply, err := s.askToJoin(ctx, t, req, config, key)
	if err != nil {
		return nil, "", err
	}
	id, err := pki.NewIdentity(reply.Cluster, dc.NodeID(reply.Node), reply.Name, key, reply.Certificate, reply.CaCertificate)
	if err != nil {
		return nil, "", err
	}
	if err := saveFirstRules(s.Dir, reply.Rules); err != nil {
		return nil, "", err
	}
	return id, req.Address, settle(s.Dir, id, reply.Map, config)
}

// askToJoin sets the address of req and sends it. It listens meanwhile if the request asks for a call back.
func (s Setup) askToJoin(
	ctx context.Context, t pki.Token, req *dcpb.JoinRequest, config stored, key ed25519.PrivateKey,
) (reply *dcpb.JoinReply, err error) {
	listen, bound := config.Listen, ""
	if req.CallBack {
		lis, err := net.Listen("tcp", listen)
		if err != nil {
			return nil, dc.Errorf(dc.Busy, "join", "", "%w; %s. The token is still valid.", err, listenAdvice)
		}
		stop, err := pki.AnswerCallBacks(lis, key)
		if err != nil {
			return nil, errors.Join(err, lis.Close())
		}
		defer stop()
		listen, bound = withPortOf(listen, lis.Addr()), lis.Addr().String()
	}
	if req.Address = config.Advertise; req.Address == "" {
		req.Address = advertised(listen, t.Addresses)
	}
	if meta.IsLoopback(req.Address) { // the leader checks this too, unless it runs 0.11
		if err := meta.AllowLoopback(ctx, req.Address, t.Addresses); err != nil {
			return nil, err
		}
	}
	for range callBackAttempts {
		if reply, err = s.ask(ctx, t, req); !errors.Is(err, dc.Again) {
			return reply, err
		}
	}
	advice := callBackAdvice(bound, req.Address) + " The token is still valid."
	return nil, fmt.Errorf("%w\nThis node listened at %s. %s", err, bound, advice)
}

func callBackAdvice(bound, address string) string {
	if meta.IsLoopback(bound) && !meta.IsLoopback(address) {
		return "Other machines cannot connect to that: leave out --listen, and give --advertise " + address + "."
	}
	return "Open that TCP port in the firewall, or give an address that the other nodes can reach with " +
		"--advertise HOST:PORT."
}

// claim locks dir for making it a node's and checks the name.
func claim(dir, name string) (unlock func(), _ string, err error) {
	if name == "" {
		if name, err = os.Hostname(); err != nil {
			return nil, "", dc.Wrap(err, "find this machine's name", "")
		}
	}
	if err := metamachine.CheckName(name); err != nil {
		return nil, "", err
	}
	lock, err := lockDir(dir)
	if err != nil {
		return nil, "", err
	}
	if pki.Exists(dir) {
		id, err := pki.LoadIdentity(dir)
		if err == nil {
			err = dc.Errorf(dc.Exists, "make node", dir, "this directory is node %s (%s) of cluster %s already: start it with `dcd run`", id.Node, id.Name, id.Cluster)
		}
		return nil, "", errors.Join(err, lock.Close())
	}
	return func() { _ = lock.Close() }, name, nil
}

// settle writes everything that Run needs; the identity last, for with it dir is a node's.
func settle(dir string, id *pki.Identity, m *dcpb.MetaMap, s stored) error {
	if err := saveMap(dir, m); err != nil {
		return err
	}
	if err := s.save(dir); err != nil {
		return err
	}
	if err := saveFormat(dir, formatOfMap(m)); err != nil {
		return err
	}
	return id.Save(dir)
}

// ask asks the token's nodes in turn. A refusal by one that was reached is final.
func (s Setup) ask(ctx context.Context, t pki.Token, req *dcpb.JoinRequest) (*dcpb.JoinReply, error) {
	var errs []error
	for _, address := range t.Addresses {
		reply, err := s.askOne(ctx, address, t, req)
		if err == nil {
			return reply, nil
		}
		if k := dc.KindOf(err); k != dc.Unavailable && k != dc.NotLeader {
			return nil, err
		}
		errs = append(errs, fmt.Errorf("%s: %w", address, err))
	}
	advice := "Check that the cluster runs and has a quorum, and that the firewall lets this machine connect to it."
	if meta.IsLoopback(t.Addresses[0]) {
		advice += "\nIt uses loopback addresses, so only its own machine can join. To change that, restart its " +
			"nodes with --listen and an address of that machine, and make a new token."
	}
	return nil, dc.Errorf(dc.Unavailable, "join", "", "no node of the cluster could admit this one: %w\n%s",
		errors.Join(errs...), advice)
}

func (s Setup) askOne(
	ctx context.Context, address string, t pki.Token, req *dcpb.JoinRequest,
) (*dcpb.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	options := []grpc.DialOption{
		grpc.WithNoProxy(), // the daemon will use none either
		grpc.WithTransportCredentials(credentials.NewTLS(pki.Pinned(t.Fingerprint))),
	}
	if s.Dialer != nil {
		options = append(options, grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			return s.Dialer.Dial("tcp", address)
		}))
	}
	cc, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return nil, dc.Wrap(err, "join", address)
	}
	defer cc.Close()
	reply, err := dcpb.NewJoinClient(cc).Join(ctx, req)
	return reply, rpc.FromStatus(err)
}
