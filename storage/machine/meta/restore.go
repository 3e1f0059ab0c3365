package meta

import (
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/machine/internal/rowkinds"
)

// Restore makes the state of a backup that of a new cluster. It removes the rows that [rowkinds.Meta] does not keep,
// such as nodes, tokens, logins and the authority. Then it applies init, the encoded first command of the new cluster,
// and places all groups on that command's node.
func Restore(e *edit.Editor, init []byte) {
	var old *command.MetaCluster
	var groups []*command.MetaGroup
	var members []string
	var addresses []*command.MetaAddress
	e.View(func(r storage.Reader) {
		old, _ = Cluster(r)
		groups, members = slices.Collect(Groups(r)), memberNames(r)
		addresses = withheldAddresses(r)
	})
	rowkinds.Meta.Clear(e)
	e.Each(prefix([]byte{rowUserGroup}), func(tx storage.Tx, _, value []byte) {
		g := &command.MetaUserGroup{}
		codec.Decode(value, g)
		for _, user := range membersOnlyOf(g, nil) {
			tx.Set(memberKey(user, g.Gid), []byte{1})
		}
	})
	e.Do(func(tx storage.Tx) {
		if _, err := (Machine{}).Apply(tx, init); err != nil {
			e.Fail(err)
			return
		}
		c, _ := Cluster(tx)
		c.LastGroup, c.LastDescriptor = old.LastGroup, old.LastDescriptor
		tx.Set(clusterKey, codec.Encode(c))
		for _, g := range groups {
			if dc.GroupID(g.Id) != dc.MetaGroup { // its record stays as a new cluster has it, but for the setting
				g.Nodes, g.Bootstrap, g.Pinned, g.Prefer = []uint64{c.LastNode}, 0, false, 0
				putGroup(tx, g)
			} else if own, _ := Group(tx, dc.MetaGroup); g.FixedReplicas != 0 {
				own.FixedReplicas, own.Want = g.FixedReplicas, g.Want
				putGroup(tx, own)
			}
		}
		own, _ := Group(tx, dc.MetaGroup)
		own.FormerMembers, own.Addresses = members, addresses
		putGroup(tx, own)
	})
}

// maxFormerMembers bounds the names that a restore adds to the map of every node.
const maxFormerMembers = 1024

// memberNames lists the names that only full members have had, latest first. A restored cluster believes the old
// samples under those names, while a worker could have copied any.
func memberNames(r storage.Reader) []string {
	own, _ := Group(r, dc.MetaGroup)
	names, skip := slices.Clone(own.GetFormerMembers()), map[string]bool{}
	slices.Reverse(names)
	for n := range Nodes(r) {
		if n.Worker {
			skip[n.Name] = true
		} else {
			names = append(names, n.Name)
		}
	}
	var latest []string
	for _, name := range slices.Backward(names) {
		if !skip[name] && len(latest) < maxFormerMembers {
			latest, skip[name] = append(latest, name), true
		}
	}
	return latest
}

// RestoreSecretKeys gives a restored state the keys that [BackupSecretKeys] has returned, which may be none. It returns
// the names of the secrets that no key opens.
func RestoreSecretKeys(e *edit.Editor, encoded []byte) (lost []string) {
	backedUp := &command.MetaCluster{}
	if err := proto.Unmarshal(encoded, backedUp); err != nil {
		e.Fail(dc.Errorf(dc.Corrupt, "", "", "the keys of the secrets do not decode: %w", err))
		return nil
	}
	e.Do(func(tx storage.Tx) {
		for _, k := range backedUp.SecretKeys {
			k.Rotations = math.MaxUint32 // the old cluster's nodes know it, so it must seal no new value
		}
		c, _ := Cluster(tx)
		c.SecretKeys, c.SealedValues = backedUp.SecretKeys, backedUp.SealedValues
		tx.Set(clusterKey, codec.Encode(c))
	})
	e.View(func(r storage.Reader) {
		for s := range Secrets(r) {
			opens := func(k *command.MetaSecretKey) bool { return k.Id == s.Key }
			if len(s.Sealed) > 0 && !slices.ContainsFunc(backedUp.SecretKeys, opens) {
				lost = append(lost, s.Name)
			}
		}
	})
	return lost
}

// SetRestoring records the backup that still has blocks of the cluster, or with "" that none has. Like the [Format], it
// reaches every node with the map.
func SetRestoring(tx storage.Tx, backup string) {
	if g, ok := Group(tx, dc.MetaGroup); ok && g.Restoring != backup {
		g.Restoring = backup
		putGroup(tx, g)
	}
}

// DescriptorRow tells whether [Named] may read a row.
func DescriptorRow(key []byte) bool { return key[0] == rowName || key[0] == rowDescriptor }
