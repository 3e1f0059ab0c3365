package kvfs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// control is a table's hidden directory.
func control(s Store, open *openRows, t client.Descriptor) synth.Dir {
	k := key(t, "", true) + controlName
	stat, _ := synth.Status(k+"/stat", status(s, t, indexLines))
	_, statJSON := synth.Status(k+"/stat", status(s, t, indexObjects))
	children := []synth.Named{
		{Name: "stat", Node: stat},
		{Name: "stat.json", Node: statJSON},
		{Name: "at", Node: revisions{synth.Static(k + "//at"), s, t}}, // no row has an empty segment
		{Name: "watch", Node: synth.Clone(k+"/watch", watchSpec(s, t))},
		{Name: "ctl", Node: synth.Ctl(k+"/ctl", ctl(s, t))},
		{Name: "load", Node: newLoad(k+"/load", s, open, t)},
		{Name: "ranges", Node: rangesFile(k+"/ranges", s, t, "", appendRange)},
		{Name: "top", Node: rangesFile(k+"/top", s, t, topHeading, appendTop)},
		{Name: "scan", Node: synth.Clone(k+"/scan", scanSpec(s, t))},
		{Name: "txn", Node: synth.Pipeline(k+"/txn", txnSpec(s, t))},
	}
	return synth.Static(k, append(children, indexFiles(k, s, open, t)...)...)
}

// status returns the content of stat or stat.json, which differ in how they show indexes.
func status(
	s Store, t client.Descriptor, indexes func(client.KVStat) []synth.Pair,
) func(context.Context) ([]synth.Pair, error) {
	return func(ctx context.Context) ([]synth.Pair, error) {
		st, err := s.TableStat(ctx, t)
		if err != nil {
			return nil, err
		}
		return slices.Concat([]synth.Pair{
			{Key: "table", Value: t.Name},
			{Key: "id", Value: t.ID},
			{Key: "rows", Value: st.Rows},
			{Key: "bytes", Value: st.Bytes},
			{Key: "ranges", Value: len(st.Ranges)},
			{Key: "groups", Value: groupsOf(st)},
			{Key: "revision", Value: uint64(st.Revision)},
			{Key: "history", Value: historyText(st)},
			{Key: "oldest", Value: uint64(st.Oldest)},
			{Key: "created", Value: t.Created},
			{Key: "changed", Value: st.ModTime},
		}, safeguard.Stat(st.Safeguards, st.Bytes), indexes(st)), nil
	}
}

func ctl(s Store, t client.Descriptor) synth.CtlSpec {
	settings := func(ctx context.Context) ([]byte, error) {
		st, err := s.TableStat(ctx, t)
		ttl := "unlimited"
		if st.TTL > 0 {
			ttl = st.TTL.String()
		}
		text := appendSettings(fmt.Appendf(nil, "ttl %s\nhistory %s\n", ttl, historyText(st)), st)
		return appendIndexes(safeguard.AppendSettings(text, st.Safeguards), st), err
	}
	attr := synth.Attr{Mode: 0o644, UID: t.UID, GID: t.GID}
	owner := func(ctx context.Context) error { return ownerOnly(ctx, s, "kv.ctl", t) }
	path := "kv/" + t.Name
	commands := slices.Concat([]synth.Command{
		{
			Name: "ttl", Usage: "DURATION|unlimited",
			Do: func(ctx context.Context, args []string) error {
				ttl, err := synth.Duration(strings.Join(args, " "), dc.MaxKVTTL)
				if err = cmp.Or(err, ownerOnly(ctx, s, "kv.ctl", t)); err != nil {
					return err
				}
				return s.SetTableTTL(ctx, t, ttl)
			},
		},
		{
			Name: "drop",
			CheckBare: func(ctx context.Context) error { // it may be the beginning of drop-index
				if _, err := current(ctx, s, t); err != nil {
					return err
				}
				return ownerOnly(ctx, s, "kv.drop", t)
			},
			Do: func(ctx context.Context, args []string) error {
				if len(args) > 0 {
					return dc.Errorf(dc.Invalid, "kv.drop", t.Name,
						"drop takes no arguments: it removes this table and all its rows")
				}
				if err := ownerOnly(ctx, s, "kv.drop", t); err != nil {
					return err
				}
				return s.DropTable(ctx, t, false)
			},
		},
		{Name: "history", Usage: "DURATION|none", Do: func(ctx context.Context, args []string) error { return setHistory(ctx, s, t, strings.Join(args, " ")) }},
	}, rangeCommands(s, t), indexCommands(s, t), safeguard.Commands(safeguards(s), t, path, owner))
	return synth.CtlSpec{Path: path + "/.dc/ctl", AdminPath: path, Attr: attr, Settings: settings, Commands: commands}
}

func setHistory(ctx context.Context, s Store, t client.Descriptor, word string) error {
	keep, err := synth.Duration(word, dc.MaxKVTTL)
	if keep = cmp.Or(keep, dc.MaxKVTTL); word == noHistory {
		keep, err = 0, nil
	}
	if err = cmp.Or(err, ownerOnly(ctx, s, "kv.ctl", t)); err != nil {
		return err
	}
	return s.SetTableHistory(ctx, t, keep)
}

const noHistory = "none"

func historyText(st client.KVStat) string {
	if st.History == 0 {
		return noHistory
	}
	return st.History.String()
}

// safeguards returns nil if the store has no quotas and no trash.
func safeguards(s Store) safeguard.Store {
	with, _ := s.(safeguard.Store)
	return with
}

// Quota implements synth.Limited.
func (d *dir) Quota(ctx context.Context) (synth.Usage, error) {
	st, err := d.store.TableStat(ctx, d.table)
	return synth.Usage{QuotaBytes: st.Safeguards.QuotaBytes, UsedBytes: st.Bytes}, err
}
