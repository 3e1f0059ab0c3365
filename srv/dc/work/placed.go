package work

import (
	"maps"
	"slices"

	"missingos/srv/dc"
)

// OrOwner returns d, or for nil the delegation of a job that its owner has submitted without a login.
func (d *Delegation) OrOwner(o *Owner) *Delegation {
	if d == nil {
		return &Delegation{Subject: o.GetUid()}
	}
	return d
}

// Principal is who the job's tasks on that node speak for.
func (p *Placed) Principal() dc.Principal {
	o := p.GetOwner()
	d := p.GetDelegation().OrOwner(o)
	return dc.Principal{
		UID: o.GetUid(), GID: o.GetGid(), Groups: o.GetGroups(), Node: dc.NodeID(p.Node), Job: p.Name,
		Via: &dc.Delegation{
			Subject: d.Subject, JobID: p.Job, Version: p.Version, Parents: d.Parents,
			Narrowed: p.Narrowed || len(p.Mounts) > 0, Only: Grants(p.Mounts),
			User: d.SshUser, SSH: d.SshUser != "", Key: dc.KeyName(d.SshKey),
		},
	}
}

// Grants converts the mounts of a spec. It is nil for a spec without mounts, which nothing narrows.
func Grants(mounts map[string]bool) (grants []dc.Grant) {
	for _, path := range slices.Sorted(maps.Keys(mounts)) {
		grants = append(grants, dc.Grant{Path: path, Write: mounts[path]})
	}
	return grants
}
