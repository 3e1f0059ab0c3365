package meta

import (
	"cmp"
	"fmt"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Public tells whether a row holds no secret: it is that of a node, a group or a descriptor.
func Public(key []byte) bool {
	return len(key) > 0 && (key[0] == rowNode || key[0] == rowGroup || key[0] == rowName || key[0] == rowDescriptor)
}

// A Recovery is what the survivors of a lost majority know. The state may lack any of it.
type Recovery struct {
	// Cluster is the record with which an empty state begins. A state that has one keeps it.
	Cluster *command.MetaCluster
	// Nodes are added, or give their state, address and version to the stored record, and the key if it has none.
	Nodes []*command.MetaNode
	// Groups are added, or give their nodes, founder and addresses to the stored record, and the format if it has none.
	Groups []*command.MetaGroup
	// Descriptors are added unless their id is known.
	Descriptors []*command.MetaDescriptor
	// Auth replaces the mode and the policy. Optional.
	Auth *command.MetaAuth
	// No id up to these is given out any more.
	LastNode, LastGroup, LastDescriptor uint64
	// AuthVersion is the least version that the users and the policy get, if there are any. New uids derive from it.
	AuthVersion uint64
}

// Recover edits a state that may have lost its latest entries. Every node and group gets the version of the entry,
// so that the new map is later than any that a node has. Join tokens and logins end, since a lost entry
// may have spent or ended them.
func Recover(tx storage.Tx, r Recovery) {
	c, ok := Cluster(tx)
	if !ok && r.Cluster == nil {
		return
	} else if !ok {
		c = r.Cluster
	}
	c.LastNode, c.LastGroup = max(c.LastNode, r.LastNode), max(c.LastGroup, r.LastGroup)
	c.LastDescriptor = max(c.LastDescriptor, r.LastDescriptor)
	dropTokens(tx, c)
	tx.Set(clusterKey, codec.Encode(c))
	DropLogins(tx)
	if stored := Auth(tx); r.Auth != nil || stored.Version != 0 {
		a := cmp.Or(r.Auth, stored)
		a.Version = max(stored.Version+1, r.AuthVersion)
		PutAuth(tx, a)
	}
	for _, n := range r.Nodes {
		if stored, ok := Node(tx, dc.NodeID(n.Id)); ok {
			stored.State, stored.Address, stored.Version = n.State, n.Address, n.Version
			if len(stored.KeyHash) == 0 {
				stored.KeyHash = n.KeyHash
			}
			n = stored
		}
		putNode(tx, n)
	}
	for _, g := range r.Groups {
		if stored, ok := Group(tx, dc.GroupID(g.Id)); ok {
			stored.Nodes, stored.Bootstrap, stored.Prefer = g.Nodes, g.Bootstrap, 0
			stored.Format = laterFormat(stored.Format, g.Format)
			stored.Addresses = g.Addresses
			g = stored
		}
		forgetHolders(tx, g.Addresses)
		putGroup(tx, g)
	}
	for _, d := range r.Descriptors {
		if _, known := Descriptor(tx, d.Kind, d.Id); known {
			continue
		}
		for name, i := d.Name, 2; ; i++ {
			if _, taken := Named(tx, d.Kind, d.Name); !taken {
				break
			}
			d.Name = fmt.Sprintf("%s.%d", name, i)
		}
		tx.Set(descriptorKey(d.Kind, d.Id), codec.Encode(d))
		tx.Set(nameKey(d.Kind, d.Name), tuple.AppendUint(nil, d.Id))
	}
}

// Descriptors gives all of a kind by id, also those that are being dropped.
func Descriptors(r storage.Reader, kind string) (all []*command.MetaDescriptor) {
	for _, value := range r.Scan(prefix(tuple.AppendString([]byte{rowDescriptor}, kind))) {
		d := &command.MetaDescriptor{}
		codec.Decode(value, d)
		all = append(all, d)
	}
	return all
}
