package meta

import (
	"fmt"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// skippedIDs is how many ids of nodes and groups are left out if the record of the last ones is lost.
const skippedIDs = 1000

// A Remainder is what the rest of a damaged backup tells of meta.
type Remainder struct {
	Groups []*command.MetaGroup
	// Homes has, by the kind and the id of a descriptor, the home of each table and topic that a group has.
	Homes map[string]map[uint64]dc.GroupID
	// LastNode returns the highest id of a node that is known to have been in use.
	LastNode func() dc.NodeID
	// Enforce returns compiled rules with another version and the mode enforce. compiled may be empty.
	Enforce func(compiled []byte, version uint64) []byte
	// Path returns that of a table or a topic.
	Path func(*command.MetaDescriptor) string
}

// Salvage makes the state of a damaged backup consistent, and reports what it has lost
// (docs/design/restore.md#damage). [Restore] must follow.
func Salvage(g edit.Group, r Remainder, floor uint64, report edit.Report) {
	if len(g.Gaps) == 0 {
		return
	}
	g.Pass(func(p *edit.Pass) {
		salvageCluster(p, r, floor, report)
		closeAccess(p, r, uint64(g.Shard.Clock()), report)
		if p.Gaps.Kinds(rowSecret) {
			report("/dc/auth/secrets", "may lack secrets, whose names are lost")
		}
	})
	for _, kind := range slices.Sorted(maps.Keys(r.Homes)) {
		g.Pass(func(p *edit.Pass) { salvageNamed(p, kind, r, report) })
		g.Pass(func(p *edit.Pass) { salvageNameless(p, kind, r, report) })
	}
}

func salvageCluster(p *edit.Pass, r Remainder, floor uint64, report edit.Report) {
	if p.Lost(clusterKey) {
		c := &command.MetaCluster{LastNode: uint64(r.LastNode()), LastDescriptor: floor}
		for k := range p.Scan(prefix([]byte{rowNode})) {
			id, _, _ := tuple.TakeUint(k[1:])
			c.LastNode = max(c.LastNode, id)
		}
		c.LastNode, c.LastGroup = c.LastNode+skippedIDs, r.Groups[len(r.Groups)-1].Id+skippedIDs
		p.Set(clusterKey, codec.Encode(c))
	}
	for _, g := range r.Groups {
		if k := groupKey(dc.GroupID(g.Id)); p.Lost(k) {
			if p.Set(k, codec.Encode(g)); dc.GroupID(g.Id) == dc.MetaGroup {
				report("the number of replicas", "is the default again, if it had been set")
				report("the floating addresses", "are lost, if there were any")
			}
		}
	}
}

// closeAccess locks everybody out if the policy, a user or a group may be lost. A rule or an access control list that
// denies something to a lost group would otherwise no longer hold for its members.
func closeAccess(p *edit.Pass, r Remainder, clockMs uint64, report edit.Report) {
	lostPolicy := p.Lost([]byte{rowAuth})
	if !lostPolicy && !p.Gaps.Kinds(rowUser, rowUserGroup) {
		return
	}
	a := Auth(p)
	if a.Version++; lostPolicy {
		a.Version = clockMs / 60_000 // new uids derive from it, and must be none of the old
		report("/dc/auth/policy", "may be lost, with the mode and the settings of protocols and of signing in")
	}
	if p.Gaps.Kinds(rowUser) {
		report("/dc/auth/users", "may lack users"+namesAround(p, rowUser))
	}
	if p.Gaps.Kinds(rowUserGroup) {
		report("/dc/auth/groups", "may lack groups"+namesAround(p, rowUserGroup))
	}
	a.Enforce, a.Compiled = true, r.Enforce(a.Compiled, a.Version)
	p.Set([]byte{rowAuth}, codec.Encode(a))
	for u := range Users(p, "") {
		u.Disabled = true
		p.Set(userKey(u.Name), codec.Encode(u))
	}
	report("/dc/auth", `is in mode enforce and all users are disabled, so that the loss gives nobody access; run `+
		`"dcd reset-admin", write the policy, users and groups again, and then write "enable" to each user's ctl`)
}

// namesAround tells between which names all lost rows of a kind lie.
func namesAround(p *edit.Pass, row byte) (text string) {
	gaps := p.Gaps.Within(prefix([]byte{row}))
	if start := gaps[0].Start; len(start) > 2 {
		text = fmt.Sprintf(" after %q", start[1:len(start)-1])
	}
	if end := gaps[len(gaps)-1].End; len(end) > 1 {
		text += fmt.Sprintf(" before %q", end[1:])
	}
	return text
}

const lostOwner = "has lost its owner and mode; it is now root's, with mode 0700"

// salvageNamed makes names again from descriptors, and descriptors from names.
func salvageNamed(p *edit.Pass, kind string, r Remainder, report edit.Report) {
	for _, d := range Descriptors(p, kind) {
		for _, k := range namesOf(d) {
			if p.Lost(k) {
				p.Set(k, tuple.AppendUint(nil, d.Id))
			}
		}
	}
	for _, names := range []string{kind, trashOf(kind)} {
		before := tuple.AppendString([]byte{rowName}, names)
		for k, value := range p.Scan(prefix(before)) {
			name, _, _ := tuple.TakeString(k[len(before):])
			d := &command.MetaDescriptor{Kind: kind, Name: string(name), Id: descriptorID(value), Mode: 0o700}
			switch d.Group = uint64(r.Homes[kind][d.Id]); {
			case !p.Lost(descriptorKey(kind, d.Id)):
			case names != kind: // salvageNameless takes it out of the trash
				p.Delete(k)
			case d.Group == 0:
				p.Delete(k)
				report(r.Path(d), "is lost, or was empty")
			default:
				p.Set(descriptorKey(kind, d.Id), codec.Encode(d))
				report(r.Path(d), lostOwner)
			}
		}
	}
}

// salvageNameless names the tables or topics that a group has and that have no descriptor.
func salvageNameless(p *edit.Pass, kind string, r Remainder, report edit.Report) {
	for _, id := range slices.Sorted(maps.Keys(r.Homes[kind])) {
		if !p.Lost(descriptorKey(kind, id)) {
			continue
		}
		d := &command.MetaDescriptor{
			Kind: kind, Name: unusedName(p, kind, fmt.Sprint("recovered-", id), ""), Id: id,
			Group: uint64(r.Homes[kind][id]), Mode: 0o700,
		}
		p.Set(descriptorKey(kind, id), codec.Encode(d))
		p.Set(nameKey(kind, d.Name), tuple.AppendUint(nil, id))
		report(r.Path(d), "has lost its name, owner and mode; it is now root's, with mode 0700")
	}
	if losesDescriptors(p, kind) {
		report(r.Path(&command.MetaDescriptor{Kind: kind}), "may lack some that were empty, or lost their rows too")
	}
}

// losesDescriptors tells whether both the name and the descriptor of something of a kind may be lost.
func losesDescriptors(p *edit.Pass, kind string) bool {
	return p.Gaps.Under(tuple.AppendString([]byte{rowName}, kind)) &&
		p.Gaps.Under(tuple.AppendString([]byte{rowDescriptor}, kind))
}

// SalvageNamed is [Named] for a state with gaps. If it finds only the id, the descriptor has no group. lost tells that
// the descriptor is lost, or, without one, that it may be.
func SalvageNamed(p *edit.Pass, kind, name string) (_ *command.MetaDescriptor, lost bool) {
	if d, ok := Named(p, kind, name); ok {
		return d, false
	} else if value, ok := p.Get(nameKey(kind, name)); ok {
		return &command.MetaDescriptor{Kind: kind, Name: name, Id: descriptorID(value), Mode: 0o700}, true
	}
	for _, d := range Descriptors(p, kind) {
		if d.Name == name && !d.Dropping {
			return d, false
		}
	}
	return nil, p.Lost(nameKey(kind, name)) && losesDescriptors(p, kind)
}
