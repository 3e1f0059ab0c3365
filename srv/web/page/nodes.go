package page

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/proc"
)

// The status of all nodes is read again after statusAge, or after statusAgePerNode for each node if that is longer.
// So open pages cost the leader of the meta group the same in a cluster of any size.
const (
	statusAge        = 2 * time.Second
	statusAgePerNode = 3 * time.Millisecond
)

type nodeRow struct {
	Name      string   `json:"name"`
	State     string   `json:"state"`
	Address   string   `json:"address"`
	Version   string   `json:"version"`
	Labels    []string `json:"labels"`
	DiskFree  uint64   `json:"diskFree"`
	DiskTotal uint64   `json:"diskTotal"`
	Replicas  uint32   `json:"replicas"`
	Leaders   uint32   `json:"leaders"`
	Blocks    uint64   `json:"blocks"`
	Notes     []string `json:"notes"`
}

type health struct {
	// Quorum is false if the leader of the meta group did not answer. The rest is then what this node knows.
	Quorum     bool           `json:"quorum"`
	Nodes      int            `json:"nodes"`
	States     map[string]int `json:"states"`
	Groups     int            `json:"groups"`
	Whole      int            `json:"whole"` // groups with a leader whose replicas are all healthy
	DiskFree   uint64         `json:"diskFree"`
	DiskTotal  uint64         `json:"diskTotal"`
	Leaderless int            `json:"leaderless"`
}

// A status is the cluster at one time. It is not changed once it is made.
type status struct {
	health
	rows   []nodeRow // those that are not up come first
	groups []*dcpb.AdminGroup
}

// statusCache shares one status among all callers who may read /dc/nodes.
type statusCache struct {
	turn    chan struct{} // holds a value while a caller uses the fields below
	status  *status
	expires time.Time
}

func newStatusCache() statusCache { return statusCache{turn: make(chan struct{}, 1)} }

func (p *page) currentStatus(ctx context.Context) (*status, error) {
	if who, _ := dc.PrincipalOf(ctx); p.Authorize != nil {
		if err := p.Authorize(who, dc.VerbRead, "nodes"); err != nil {
			return nil, err
		}
	}
	c := &p.status
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if time.Now().Before(c.expires) {
		return c.status, nil
	}
	asking, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	reply, err := p.Status(asking)
	switch {
	case ctx.Err() != nil: // this caller has gone, which says nothing about the quorum
		return nil, ctx.Err()
	case err != nil:
		known := p.KnownStatus()
		c.status = p.summarize(known.Nodes, known.Groups, false)
	default:
		c.status = p.summarize(reply.Nodes, reply.Groups, true)
	}
	c.expires = time.Now().Add(max(statusAge, time.Duration(c.status.Nodes)*statusAgePerNode))
	return c.status, nil
}

func (p *page) summarize(nodes []*dcpb.AdminNode, groups []*dcpb.AdminGroup, quorum bool) *status {
	s := &status{health: health{Quorum: quorum, States: map[string]int{}, Groups: len(groups)}, groups: groups}
	for _, n := range nodes {
		if n.State == "removed" {
			continue
		}
		row := nodeRow{
			Name: n.Name, State: n.State, Address: n.Address, Version: n.Version, Labels: []string{},
			DiskFree: n.FreeBytes, DiskTotal: n.TotalBytes, Replicas: n.Replicas, Leaders: n.Leaders, Blocks: n.Blocks,
			Notes: first(slices.Concat(n.Notices, n.Waits), maxNames),
		}
		if row.State == "unknown" && p.Down(dc.NodeID(n.Id)) {
			row.State = "down"
		}
		for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
			row.Labels = append(row.Labels, key+"="+n.Labels[key])
		}
		if row.State != "down" {
			s.DiskFree, s.DiskTotal = s.DiskFree+n.FreeBytes, s.DiskTotal+n.TotalBytes
		}
		s.States[row.State]++
		s.rows = append(s.rows, row)
	}
	s.Nodes = len(s.rows)
	slices.SortFunc(s.rows, func(a, b nodeRow) int { // "up" is the last state in the alphabet
		return cmp.Or(strings.Compare(a.State, b.State), proc.CompareNames(a.Name, b.Name))
	})
	for _, g := range groups {
		if g.Leader == 0 {
			s.Leaderless++
		} else if !slices.ContainsFunc(g.Replicas, func(r *dcpb.AdminReplica) bool { return r.Health != "ok" }) {
			s.Whole++
		}
	}
	return s
}

func (p *page) health(ctx context.Context, _ url.Values) (health, error) {
	s, err := p.currentStatus(ctx)
	if err != nil {
		return health{}, err
	}
	return s.health, nil
}

type nodeList struct {
	Quorum bool      `json:"quorum"`
	Total  int       `json:"total"` // that match
	Nodes  []nodeRow `json:"nodes"`
	Next   int       `json:"next,omitempty"`
}

// nodes lists the nodes that match every word of q, from the position from on.
func (p *page) nodes(ctx context.Context, q url.Values) (nodeList, error) {
	from, err := number(q, "from")
	if err != nil {
		return nodeList{}, err
	}
	s, err := p.currentStatus(ctx)
	if err != nil {
		return nodeList{}, err
	}
	list, words := nodeList{Quorum: s.Quorum, Nodes: []nodeRow{}}, searchWords(q)
	for _, n := range s.rows {
		if !matches(words, append([]string{n.Name, n.State, n.Address, n.Version}, n.Labels...)) || p.hides(ctx, n) {
			continue
		}
		if list.Total++; list.Total > int(from) && len(list.Nodes) < pageRows {
			list.Nodes = append(list.Nodes, n)
		}
	}
	if next := int(from) + pageRows; next < list.Total {
		list.Next = next
	}
	return list, nil
}

func (p *page) node(ctx context.Context, q url.Values) (nodeList, error) {
	s, err := p.currentStatus(ctx)
	if err != nil {
		return nodeList{}, err
	}
	name := q.Get("name")
	i := slices.IndexFunc(s.rows, func(n nodeRow) bool { return n.Name == name })
	if i < 0 {
		return nodeList{}, dc.Errorf(dc.NotFound, "", "", "the cluster has no node called %.80q", name)
	}
	if p.hides(ctx, s.rows[i]) {
		return nodeList{}, dc.Errorf(dc.Denied, "", "", "the policy does not let you read /dc/nodes/%s", name)
	}
	return nodeList{Quorum: s.Quorum, Total: 1, Nodes: s.rows[i : i+1]}, nil
}

// hides tells whether the policy denies the caller a file from which the row of a node is made.
func (p *page) hides(ctx context.Context, n nodeRow) bool {
	who, _ := dc.PrincipalOf(ctx)
	return p.Rules != nil && !p.Rules().Decide(who, dc.VerbRead, "nodes/"+n.Name+"/status", false).Allow
}

// maxWords bounds the work of a search. Further words are ignored.
const maxWords = 8

func searchWords(q url.Values) []string {
	return first(strings.Fields(strings.ToLower(q.Get("q"))), maxWords)
}

// matches reports whether each word is a part of some field, in any case.
func matches(words, fields []string) bool {
	for _, word := range words {
		if !slices.ContainsFunc(fields, func(f string) bool { return strings.Contains(strings.ToLower(f), word) }) {
			return false
		}
	}
	return true
}
