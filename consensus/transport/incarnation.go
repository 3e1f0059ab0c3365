package transport

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft"

	"missingos/srv/dc"
)

// An Incarnation tells apart the replicas of a group that one node has had. Zero belongs to a group's founders and to
// replicas that were made while some node did not know incarnations. Messages from such nodes are always for zero.
type Incarnation uint64

// ServerID gives the Raft id of a replica: "n3" for incarnation zero, and otherwise "n3." with hexadecimal digits.
// Its Raft address is the node id alone, so Raft refuses a configuration with two replicas on one node.
func ServerID(n dc.NodeID, i Incarnation) raft.ServerID {
	if i == 0 {
		return raft.ServerID(n.String())
	}
	return raft.ServerID(n.String() + "." + strconv.FormatUint(uint64(i), 16))
}

// ParseServerID is the inverse of ServerID. It returns zeros for a malformed id.
func ParseServerID(id raft.ServerID) (dc.NodeID, Incarnation) {
	node, digits, found := strings.Cut(string(id), ".")
	n, err := dc.ParseNodeID(node)
	var i uint64
	if err == nil && found {
		i, err = strconv.ParseUint(digits, 16, 64)
	}
	if err != nil {
		return 0, 0
	}
	return n, Incarnation(i)
}

// recipient gives the incarnation that a message to id must name.
func recipient(id raft.ServerID) uint64 {
	_, i := ParseServerID(id)
	return uint64(i)
}

// A Member is a Replica that knows its incarnation and its group's configuration. Any other Replica counts as
// incarnation zero, in a group of voters with incarnation zero.
type Member interface {
	// Incarnation does not change while the replica is open.
	Incarnation() Incarnation
	// Servers gives the latest configuration. The caller must not change it.
	Servers() []raft.Server
	// CommitIndex gives the commit index, or false if the replica does not lead in term.
	CommitIndex(term uint64) (uint64, bool)
	// Superseded reports that node n has another incarnation than a message was for. It does not block.
	Superseded(n dc.NodeID)
}

func (l *Lane) incarnation() Incarnation {
	if l.member == nil {
		return 0
	}
	return l.member.Incarnation()
}

func (l *Lane) self() raft.ServerID { return ServerID(l.t.cfg.Node, l.incarnation()) }

func (l *Lane) servers() (all []raft.Server) {
	if l.member != nil {
		return l.member.Servers()
	}
	if l.replica != nil {
		for _, n := range l.replica.Voters() {
			all = append(all, raft.Server{ID: ServerID(n, 0), Address: raft.ServerAddress(n.String())})
		}
	}
	return all
}

// has tells whether the latest configuration has the server id with that suffrage.
func (l *Lane) has(id raft.ServerID, suffrage raft.ServerSuffrage) bool {
	return slices.ContainsFunc(l.servers(), func(s raft.Server) bool { return s.ID == id && s.Suffrage == suffrage })
}

// admitFor is admit for a request whose answer counts for one server of a configuration. A replica must not answer for
// another incarnation, whose log and vote it does not have.
func (t *Transport) admitFor(ctx context.Context, from, group, to uint64, least Standing) (*Lane, error) {
	l, err := t.admit(ctx, from, group, least)
	if err == nil && l.incarnation() != Incarnation(to) {
		return nil, dc.Errorf(dc.Stale, "raft", l.group.String(), "the message is for replica %s, but this is %s",
			ServerID(t.cfg.Node, Incarnation(to)), l.self())
	}
	return l, err
}

// incarnationAt reads a list of incarnations that older nodes leave out.
func incarnationAt(list []uint64, i int) uint64 {
	if i < len(list) {
		return list[i]
	}
	return 0
}

// Identify asks for the Raft id of n's replica of g. A replica tells that to any node of the cluster, because a new
// replica and its leader may not know each other as members yet.
func (t *Transport) Identify(ctx context.Context, n dc.NodeID, g dc.GroupID) (raft.ServerID, error) {
	p, err := t.progress(ctx, n, &ProgressRequest{From: uint64(t.cfg.Node), Group: uint64(g), IncarnationOnly: true})
	if err != nil {
		return "", err
	}
	return ServerID(n, Incarnation(p.Incarnation)), nil
}
