package kv

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Guard returns the rows of the service. They judge the policy, and who may change a table as a whole. The modes of
// rows are checked by the handlers (modes.go).
func (s *Service) Guard() guard.Table {
	return guard.Table{
		dcpb.KVLeases_Connect_FullMethodName: {Class: guard.Node},
		dcpb.KVLeases_Get_FullMethodName:     inTable(s, (*tablePolicy).get),

		dcpb.KV_Get_FullMethodName:      inTable(s, (*tablePolicy).get),
		dcpb.KV_Gets_FullMethodName:     inTable(s, (*tablePolicy).gets),
		dcpb.KV_Versions_FullMethodName: atKey[*dcpb.KVGetRequest](s, dc.VerbRead),
		dcpb.KV_List_FullMethodName: inTable(s, func(t *tablePolicy, r *dcpb.KVListRequest) error {
			return t.at(dc.VerbRead, r.Dir)
		}),
		dcpb.KV_Scan_FullMethodName:    belowPrefix[*dcpb.KVScanRequest](s),
		dcpb.KV_Hold_FullMethodName:    atKey[*dcpb.KVHoldRequest](s, dc.VerbRead),
		dcpb.KV_Changes_FullMethodName: belowPrefix[*dcpb.KVChangesRequest](s),
		dcpb.KV_Stat_FullMethodName:    {Class: guard.User}, // whoever may use any key needs the ranges
		dcpb.KV_Advance_FullMethodName: {Class: guard.User, Check: guard.For(s.checkAdvance)},
		dcpb.KV_Search_FullMethodName: inTable(s, func(t *tablePolicy, _ *dcpb.KVSearchRequest) error {
			return t.below(dc.VerbRead, nil)
		}),

		dcpb.KV_Put_FullMethodName:     atKey[*dcpb.KVPutRequest](s, dc.VerbWrite),
		dcpb.KV_Replace_FullMethodName: atKey[*dcpb.KVReplaceRequest](s, dc.VerbWrite),
		dcpb.KV_Remove_FullMethodName:  atKey[*dcpb.KVRemoveRequest](s, dc.VerbWrite),
		dcpb.KV_Mkdir_FullMethodName:   atKey[*dcpb.KVMkdirRequest](s, dc.VerbWrite),
		dcpb.KV_SetAttr_FullMethodName: atKey[*dcpb.KVSetAttrRequest](s, dc.VerbWrite),
		dcpb.KV_Puts_FullMethodName:    {Class: guard.User, Check: guard.For(s.checkPuts)},
		dcpb.KV_Txn_FullMethodName:     inTable(s, (*tablePolicy).txn),
		dcpb.KV_Txns_FullMethodName:    inTable(s, (*tablePolicy).txns),
		dcpb.KV_Commit_FullMethodName:  {Class: guard.User, Check: guard.For(s.checkCommit)},
		dcpb.KV_Load_FullMethodName:    inTable(s, (*tablePolicy).load),
		dcpb.KV_Rename_FullMethodName: inTable(s, func(t *tablePolicy, r *dcpb.KVRenameRequest) error {
			if err := t.below(dc.VerbRead, r.From); err != nil {
				return err
			}
			return cmp.Or(t.below(dc.VerbWrite, r.From), t.below(dc.VerbWrite, r.To))
		}),

		dcpb.KV_Split_FullMethodName:      forOwner[*dcpb.KVSplitRequest](s),
		dcpb.KV_Merge_FullMethodName:      forOwner[*dcpb.KVSplitRequest](s),
		dcpb.KV_Move_FullMethodName:       forOwner[*dcpb.KVMoveRequest](s),
		dcpb.KV_SetHistory_FullMethodName: forOwner[*dcpb.KVSetHistoryRequest](s),
		dcpb.KV_SetTable_FullMethodName:   forOwner[*dcpb.KVSetTableRequest](s),
		dcpb.KV_Drop_FullMethodName:       forOwner[*dcpb.KVDropRequest](s),
		dcpb.KV_Configure_FullMethodName:  {Class: guard.User, Check: guard.For(s.checkConfigure)},

		dcpb.KV_Probe_FullMethodName: {Class: guard.Members},
		dcpb.KV_Carry_FullMethodName: {Class: guard.Members},
	}
}

// A tablePolicy judges one call about one table.
type tablePolicy struct {
	s    *Service
	call *guard.Call
	name string
	perm dc.Perm
}

func (s *Service) policyOf(ctx context.Context, c *guard.Call, table uint64) (*tablePolicy, error) {
	name, perm, err := s.describe(ctx, table)
	return &tablePolicy{s, c, name, perm}, err
}

type tableRequest interface{ GetTable() uint64 }

func inTable[R tableRequest](s *Service, check func(*tablePolicy, R) error) guard.Row {
	return guard.Row{Class: guard.User, Check: func(ctx context.Context, c *guard.Call) error {
		r := c.Request.(R)
		t, err := s.policyOf(ctx, c, r.GetTable())
		if err != nil {
			return err
		}
		return check(t, r)
	}}
}

func atKey[R interface {
	tableRequest
	GetKey() []byte
}](s *Service, verb dc.Verb) guard.Row {
	return inTable(s, func(t *tablePolicy, r R) error { return t.at(verb, r.GetKey()) })
}

// belowPrefix is for reads of all keys with a prefix. Those lie in the directory that it names up to its last slash.
func belowPrefix[R interface {
	tableRequest
	GetPrefix() []byte
}](s *Service) guard.Row {
	return inTable(s, func(t *tablePolicy, r R) error {
		prefix := r.GetPrefix()
		return t.below(dc.VerbRead, prefix[:max(0, bytes.LastIndexByte(prefix, '/'))])
	})
}

func forOwner[R tableRequest](s *Service) guard.Row {
	return inTable(s, func(t *tablePolicy, _ R) error { return t.owner() })
}

func (t *tablePolicy) at(verb dc.Verb, key []byte) error {
	return t.s.cfg.Auth.Authorize(t.call.Who, verb, rowname.Path(t.name, string(key)))
}

func (t *tablePolicy) below(verb dc.Verb, key []byte) error {
	return t.s.cfg.Auth.AuthorizeBelow(t.call.Who, verb, rowname.Path(t.name, string(key)))
}

// allows is at without an error or a line in the audit, for a key that the client will ask about again alone.
func (t *tablePolicy) allows(verb dc.Verb, key []byte) bool {
	return t.s.cfg.Auth.Rules().Decide(t.call.Who, verb, rowname.Path(t.name, string(key)), false).Allow
}

func (t *tablePolicy) owner() error {
	if t.call.Modes && !t.call.Who.Owns(t.perm) {
		return dc.Errorf(dc.NotOwner, "kv.ctl", "",
			"only its owner (uid %d) and root may do that to a table", t.perm.UID)
	}
	return t.below(dc.VerbWrite, nil)
}

func (t *tablePolicy) get(r *dcpb.KVGetRequest) error {
	if !r.Value && r.At == 0 { // the policy does not hide stat(2)
		if !t.allows(dc.VerbRead, r.Key) {
			r.ShortLease = nil // it would bring the value
		}
		return nil
	}
	return t.at(dc.VerbRead, r.Key)
}

// gets empties the keys that are refused, so that the others of the batch are answered.
func (t *tablePolicy) gets(r *dcpb.KVGetsRequest) error {
	r.Keys = slices.Clone(r.Keys[:min(len(r.Keys), dc.MaxConvoy)])
	for i, key := range r.Keys {
		switch {
		case t.allows(dc.VerbRead, key):
		case r.Values:
			r.Keys[i] = nil
		default:
			r.ShortLease = nil // it would bring the value
		}
	}
	return nil
}

// checkPuts empties the puts that are refused, as blankRefused does.
func (s *Service) checkPuts(ctx context.Context, c *guard.Call, r *dcpb.KVPutsRequest) error {
	t, err := s.policyOf(ctx, c, r.Puts.GetTable())
	if err != nil {
		return err
	}
	r.Puts = &command.KVPuts{Table: r.Puts.Table, Puts: slices.Clone(r.Puts.Puts)}
	for i, p := range r.Puts.Puts {
		if p.Owner.GetUid() != c.Who.UID || p.Owner.GetGid() != c.Who.GID || !t.allows(dc.VerbWrite, p.Key) {
			r.Puts.Puts[i] = &command.KVPut{Owner: owner(c.Who, 0)}
		}
	}
	return nil
}

func (t *tablePolicy) load(r *dcpb.KVLoadRequest) error {
	if t.s.cfg.Auth.Rules().Decide(t.call.Who, dc.VerbWrite, rowname.Path(t.name, ""), true).Allow {
		return nil
	}
	keys, err := kv.LoadKeys(&command.KVLoad{Rows: pairs(r.Rows), Pairs: r.Pairs})
	for i := 0; err == nil && i < len(keys); i++ {
		err = t.at(dc.VerbWrite, keys[i])
	}
	return err
}

func (s *Service) checkConfigure(ctx context.Context, c *guard.Call, r *dcpb.KVConfigureRequest) error {
	t, err := s.policyOf(ctx, c, r.Settings.GetTable())
	if err != nil {
		return err
	}
	if r.Settings.GetSafeguards().OnlyQuota() && s.cfg.Auth.Administers(c.Who, rowname.Path(t.name, "")) {
		return nil
	}
	return t.owner()
}

// checkAdvance keeps a worker from using up the revisions, which all tables of a group share.
func (s *Service) checkAdvance(ctx context.Context, c *guard.Call, r *dcpb.KVAdvanceRequest) error {
	if !c.Worker {
		return nil
	}
	rep, err := s.cfg.Replicas.Leading(c.Group)
	if err != nil {
		return err
	}
	if r.Revision > uint64((rep.Clock()+maxAdvance.Milliseconds())*1000) {
		return dc.Errorf(dc.Denied, "kv.advance", "", "revision %d is ahead of the cluster's time", r.Revision)
	}
	_, err = s.tablePerm(ctx, r.Header, r.Table, nil)
	return err
}
