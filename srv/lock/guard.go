package lock

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage/command"
)

// Guard returns the rows of the service. They judge the policy. The modes of files are checked by the handlers
// (modes.go), which also keep every node to its own sessions.
func (s *Service) Guard() guard.Table {
	user := func(check func(context.Context, *guard.Call) error) guard.Row {
		return guard.Row{Class: guard.User, Check: check}
	}
	return guard.Table{
		dcpb.Lock_Stat_FullMethodName:  user(guard.For(s.checkStat)),
		dcpb.Lock_Stats_FullMethodName: user(guard.For(s.checkStats)),
		dcpb.Lock_List_FullMethodName:  user(s.atPath(dc.VerbRead)),
		dcpb.Lock_Watch_FullMethodName: user(guard.For(s.checkWatch)),
		dcpb.Lock_Holds_FullMethodName: user(guard.For(s.checkHolds)),
		dcpb.Lock_Sessions_FullMethodName: user(func(_ context.Context, c *guard.Call) error {
			return s.allow(c, dc.VerbRead, ".dc/sessions")
		}),
		dcpb.Lock_Totals_FullMethodName: user(nil), // they are what stat(2) of the root would tell

		dcpb.Lock_Create_FullMethodName:  user(s.atPath(dc.VerbWrite)),
		dcpb.Lock_Put_FullMethodName:     user(s.atPath(dc.VerbWrite)),
		dcpb.Lock_Replace_FullMethodName: user(s.atPath(dc.VerbWrite)),
		dcpb.Lock_Remove_FullMethodName:  user(s.atPath(dc.VerbWrite)),
		dcpb.Lock_SetAttr_FullMethodName: user(s.atPath(dc.VerbWrite)),
		dcpb.Lock_Rename_FullMethodName:  user(guard.For(s.checkRename)),
		dcpb.Lock_Txn_FullMethodName:     user(guard.For(s.checkTxn)),
		dcpb.Lock_Txns_FullMethodName:    user(guard.For(s.checkTxns)),
		dcpb.Lock_Keys_FullMethodName:    user(guard.For(s.checkKeys)),
		dcpb.Lock_Batch_FullMethodName:   user(guard.For(s.checkBatch)),
		dcpb.Lock_Acquire_FullMethodName: user(guard.For(s.checkAcquire)),
		dcpb.Lock_Await_FullMethodName:   user(nil), // only for a place in a queue that Acquire has given

		dcpb.Lock_Generation_FullMethodName:  {Class: guard.Node, Check: guard.For(checkGeneration)},
		dcpb.Lock_OpenSession_FullMethodName: {Class: guard.Node},
		dcpb.Lock_KeepAlive_FullMethodName:   {Class: guard.Node},
		dcpb.Lock_EndSession_FullMethodName:  {Class: guard.Node},
		dcpb.Lock_Release_FullMethodName:     {Class: guard.Node},

		dcpb.Lock_Compact_FullMethodName:  {Class: guard.Members},
		dcpb.Lock_Settings_FullMethodName: {Class: guard.Members},
	}
}

// policyPath returns the path below /dc of a file. The handlers refuse a name that is not clean.
func policyPath(name string) string { return strings.TrimSuffix("lock/"+name, "/") }

func (s *Service) allow(c *guard.Call, verb dc.Verb, name string) error {
	return s.cfg.Auth.Authorize(c.Who, verb, policyPath(name))
}

func (s *Service) allowBelow(c *guard.Call, verb dc.Verb, name string) error {
	return s.cfg.Auth.AuthorizeBelow(c.Who, verb, policyPath(name))
}

// allows decides about a path below /dc without an error or a line in the audit.
func (s *Service) allows(c *guard.Call, verb dc.Verb, path string) bool {
	return s.cfg.Auth.Rules().Decide(c.Who, verb, path, false).Allow
}

func (s *Service) atPath(verb dc.Verb) func(context.Context, *guard.Call) error {
	return func(_ context.Context, c *guard.Call) error {
		return s.allow(c, verb, c.Request.(interface{ GetPath() string }).GetPath())
	}
}

func (s *Service) checkStat(_ context.Context, c *guard.Call, r *dcpb.LockStatRequest) error {
	if !r.Value && r.At == 0 { // the policy does not hide stat(2)
		if !s.allows(c, dc.VerbRead, policyPath(r.Path)) {
			r.ShortLease = nil // it would bring the value
		}
		return nil
	}
	return s.allow(c, dc.VerbRead, r.Path)
}

// checkStats gives the refused files an invalid path, so that the client asks for them again alone, to hear why.
func (s *Service) checkStats(_ context.Context, c *guard.Call, r *dcpb.LockStatsRequest) error {
	r.Paths = slices.Clone(r.Paths[:min(len(r.Paths), dc.MaxConvoy)])
	for i, name := range r.Paths {
		switch {
		case s.allows(c, dc.VerbRead, policyPath(string(name))):
		case r.Values:
			r.Paths[i] = []byte("/")
		default:
			r.ShortLease = nil // it would bring the value
		}
	}
	return nil
}

func (s *Service) checkWatch(_ context.Context, c *guard.Call, r *dcpb.LockWatchRequest) error {
	return s.allowBelow(c, dc.VerbRead, r.Path)
}

func (s *Service) checkHolds(ctx context.Context, c *guard.Call, r *dcpb.LockHoldsRequest) error {
	if r.Path == "" || r.Waiting {
		return s.allowBelow(c, dc.VerbRead, "")
	}
	return s.checkLock(ctx, c, r.Path, string(r.RowKey))
}

func (s *Service) checkAcquire(ctx context.Context, c *guard.Call, r *dcpb.LockAcquireRequest) error {
	return s.checkLock(ctx, c, r.Path, string(r.RowKey))
}

// checkLock requires what opening the lock's file or row requires, for reading or for writing.
func (s *Service) checkLock(ctx context.Context, c *guard.Call, name, rowKey string) error {
	path := policyPath(name)
	if dc.IsRowLock(name) {
		table, ok := rowname.LockTable(name, rowKey)
		if !ok {
			return dc.Errorf(dc.Denied, "lock.acquire", name, "the request does not name the row that the lock is on")
		}
		tableName, _, _, err := s.cfg.Describe(ctx, "table", table)
		if path = rowname.Path(tableName, rowKey); err == nil && c.Modes {
			err = s.checkRow(ctx, c.Who, table, rowKey, path)
		}
		if err != nil {
			return err
		}
	}
	if s.allows(c, dc.VerbWrite, path) {
		return nil
	}
	return s.cfg.Auth.Authorize(c.Who, dc.VerbRead, path)
}

func (s *Service) checkRename(_ context.Context, c *guard.Call, r *dcpb.LockRenameRequest) error {
	if err := s.allowBelow(c, dc.VerbRead, r.From); err != nil {
		return err
	}
	return cmp.Or(s.allowBelow(c, dc.VerbWrite, r.From), s.allowBelow(c, dc.VerbWrite, r.To))
}

// checkTxn judges both branches, since the policy is not part of the state in which one is chosen.
func (s *Service) checkTxn(_ context.Context, c *guard.Call, r *dcpb.LockTxnRequest) (err error) {
	for _, x := range r.Conditions {
		if err == nil && (x.Version != nil || x.Created != nil || x.Value != nil || x.Fence != nil) {
			err = s.allow(c, dc.VerbRead, x.Path)
		}
	}
	for _, o := range slices.Concat(r.Then, r.Otherwise) {
		switch {
		case err != nil:
		case o.Kind == dcpb.LockTxnOperation_KIND_READ:
			err = s.allow(c, dc.VerbRead, o.Path)
		case o.Kind == dcpb.LockTxnOperation_KIND_LIST: // with the values of its files
			err = s.allowBelow(c, dc.VerbRead, o.Path)
		default:
			err = s.allow(c, dc.VerbWrite, o.Path)
		}
	}
	return err
}

// checkBatch empties the changes that are refused, as authorizeBatch does. A batch lacks the keys of rows, so their
// locks are taken alone.
func (s *Service) checkBatch(_ context.Context, c *guard.Call, r *dcpb.LockBatchRequest) error {
	r.Batch = &command.LockBatch{Changes: slices.Clone(r.Batch.GetChanges())}
	for i, x := range r.Batch.Changes {
		ok := true
		if p := x.Put; p != nil {
			ok = p.Uid == c.Who.UID && p.Gid == c.Who.GID && s.allows(c, dc.VerbWrite, policyPath(p.Path))
		} else if a := x.Acquire; a != nil {
			path := policyPath(a.Path)
			ok = !dc.IsRowLock(a.Path) && (s.allows(c, dc.VerbRead, path) || s.allows(c, dc.VerbWrite, path))
		}
		if !ok {
			r.Batch.Changes[i] = &command.LockChange{}
		}
	}
	return nil
}

func checkGeneration(_ context.Context, c *guard.Call, r *dcpb.LockGenerationRequest) error {
	if dc.NodeID(r.Node) != c.Who.Node {
		return dc.Errorf(dc.Denied, "lock.session", "", "node %s may ask about its own sessions only", c.Who.Node)
	}
	return nil
}
