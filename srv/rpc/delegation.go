package rpc

import (
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func delegationMessage(v *dc.Delegation) *dcpb.Delegation {
	if v == nil {
		return nil
	}
	m := &dcpb.Delegation{
		User: v.User, Subject: v.Subject, Login: v.Login, JobId: v.JobID, Version: v.Version, Parents: v.Parents,
		Narrowed: v.Narrowed, Admin: v.Admin, Unchecked: v.Unchecked, Anonymous: v.Anonymous, Web: v.Web,
		Worker: v.Worker, Believed: v.Believed, Ssh: v.SSH, Key: string(v.Key),
	}
	for _, g := range v.Only {
		m.Only = append(m.Only, &dcpb.Grant{Path: g.Path, Write: g.Write})
	}
	return m
}

func delegationFrom(m *dcpb.Delegation) *dc.Delegation {
	if m == nil {
		return nil
	}
	v := &dc.Delegation{
		User: m.User, Subject: m.Subject, Login: m.Login, JobID: m.JobId, Version: m.Version, Parents: m.Parents,
		Narrowed: m.Narrowed, Admin: m.Admin, Unchecked: m.Unchecked, Anonymous: m.Anonymous, Web: m.Web,
		Worker: m.Worker, Believed: m.Believed, SSH: m.Ssh, Key: dc.KeyName(m.Key),
	}
	for _, g := range m.Only {
		v.Only = append(v.Only, dc.Grant{Path: g.Path, Write: g.Write})
	}
	return v
}
