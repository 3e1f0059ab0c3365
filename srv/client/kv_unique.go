package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

const (
	// uniqueFailure names neither the value nor the rows, because everybody may read a table's stat.
	uniqueFailure = "two rows have the same value; change one, and define the index again"
	// The other reasons for which an index can fail.
	overfullFailure = "a row has too many values or too long a number (MaxKVIndexValues, KVIndexStringBytes); " +
		"change it, and define the index again"
	quotaFailure = "the indexes are too large for the table's quota (KVIndexQuotaFactor); " +
		"raise the quota, remove rows or drop an index"
	// uniqueWait bounds how long CreateIndex waits to tell whether a unique index holds.
	uniqueWait = 4 * time.Second
)

// Probe asks the groups that serve the request's spans who has its values, in the daemon's name.
func (k *KV) Probe(ctx context.Context, home dc.GroupID, r *dcpb.KVProbeRequest) ([]*command.KVValueHolder, error) {
	if len(r.Spans) == 0 {
		return nil, nil
	}
	ctx = k.c.asDaemon(ctx)
	ask := func(s kvShare) ([]*command.KVValueHolder, error) {
		reply, err := kvCall(ctx, k.c.Query, s.group,
			func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVProbeReply, error) {
				return c.Probe(ctx, &dcpb.KVProbeRequest{Header: h, Table: r.Table, Spans: s.spans, Values: r.Values})
			})
		return reply.GetHolders(), err
	}
	var holders [][]*command.KVValueHolder
	err := k.routed(ctx, Descriptor{ID: r.Table, Group: home}, func(l *kvLayout) (err error) {
		var runs []kvRun
		for _, s := range r.Spans {
			runs = append(runs, l.within(string(s.Start), string(s.End))...)
		}
		holders, err = askAll(sharesOf(runs), ask)
		return err
	})
	return slices.Concat(holders...), err
}

// AwaitIntents returns when the transactions have ended that have locked rows of the table now. Every look-up in an
// index waits for that.
func (k *KV) AwaitIntents(ctx context.Context, home dc.GroupID, table uint64, index string) error {
	first := KVScan{Index: index, KeysOnly: true, Limit: 1}
	return k.Scan(k.c.asDaemon(ctx), Descriptor{ID: table, Group: home}, first, func(KVPair) error { return nil })
}

// HasDuplicates reads a whole index in the daemon's name, and tells whether two rows have the same value.
func (k *KV) HasDuplicates(ctx context.Context, home dc.GroupID, table uint64, ix *command.KVIndexSpec) (bool, error) {
	err := k.findDuplicate(k.c.asDaemon(ctx), Descriptor{ID: table, Group: home}, ix.Name, ix.Field)
	if _, found := errors.AsType[duplicate](err); found {
		return true, nil
	}
	return false, err
}

// A duplicate is two rows that had the same value at one moment.
type duplicate struct {
	first, second string
	value         jsonfield.Value
}

func (d duplicate) Error() string {
	return fmt.Sprintf("rows %.80q and %.80q both have %.80s", d.first, d.second, d.value.String())
}

// findDuplicate returns the first duplicate that the caller may read. A scan can show a value twice while it passes
// from one group to another, so a transaction reads both rows again.
func (k *KV) findDuplicate(ctx context.Context, t Descriptor, index, field string) error {
	path, err := jsonfield.ParsePath(field)
	if err != nil {
		return err
	}
	var last KVPair
	return k.Scan(ctx, t, KVScan{Index: index, KeysOnly: true}, func(p KVPair) error {
		if p.Indexed != last.Indexed || p.Indexed == jsonfield.Null {
			last = p
			return nil
		}
		res, err := k.Txn(ctx, t, KVTxn{Then: []KVAction{{Key: last.Key, Get: true}, {Key: p.Key, Get: true}}})
		switch {
		case err != nil:
			return err
		case !slices.Contains(path.Values(res.Reads[0].Value), p.Indexed):
			last = p
		case slices.Contains(path.Values(res.Reads[1].Value), p.Indexed):
			return duplicate{last.Key, p.Key, p.Indexed}
		}
		return nil
	})
}

// awaitUnique returns dc.Exists if a new unique index fails within uniqueWait. A later failure shows in the stat.
func (k *KV) awaitUnique(ctx context.Context, t Descriptor, ix KVIndex) error {
	ctx, cancel := context.WithTimeout(ctx, uniqueWait)
	defer cancel()
	failure := ""
	_ = whileBuilding(ctx, func() error { // the index is defined, whatever comes of this
		st, err := k.TableStat(ctx, t)
		for _, s := range st.Indexes {
			if s.Name != ix.Name {
				continue
			}
			if failure = s.Failure; failure == "" && s.Building {
				return dc.Busy
			}
		}
		return err
	})
	switch failure {
	case "":
		return nil
	case overfullFailure:
		return dc.Errorf(dc.TooLarge, "kv.ctl", t.Name, "index %s could not be built: %s", ix.Name, failure)
	case quotaFailure:
		return dc.Errorf(dc.OverQuota, "kv.ctl", t.Name, "index %s could not be built: %s", ix.Name, failure)
	}
	example := ""
	if d, found := errors.AsType[duplicate](k.findDuplicate(ctx, t, ix.Name, ix.Field)); found {
		example = " (" + d.Error() + ")"
	}
	return dc.Errorf(dc.Exists, "kv.ctl", t.Name, "index %s could not be built: %s%s", ix.Name, uniqueFailure, example)
}
