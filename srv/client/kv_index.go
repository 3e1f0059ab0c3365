package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// KVIndex is the definition of an index.
type KVIndex struct {
	Name     string
	Text     bool   // for search; otherwise of JSON values
	Field    string // such as ".address.city"; empty in a text index of whole values
	Unique   bool
	Language string // of a text index's stemmer; empty: none
}

// KVIndexStat is how an index stands. The counts are estimates while a range moves.
type KVIndexStat struct {
	KVIndex
	Building bool
	Failure  string // why a unique index does not hold, or why the build has stopped
	Percent  int    // of the build; 100 only when it is done
	Rows     uint64 // in the index
	Skipped  uint64 // rows that are not JSON or have no value in the field

	Pending uint64        // changes that a text index does not have yet
	Lag     time.Duration // the age of the oldest
}

// CreateIndex defines an index in all groups of a table, which then build it in the background. It does nothing if the
// index exists, and returns dc.Exists if that has another definition. It waits a few seconds for a unique index, and
// returns dc.Exists if that fails. An index that has failed is replaced.
func (k *KV) CreateIndex(ctx context.Context, t Descriptor, ix KVIndex) error {
	if !utf8.ValidString(ix.Field) {
		return dc.Errorf(dc.Invalid, "kv.ctl", t.Name, "the field %.80q is not UTF-8", ix.Field)
	}
	err := k.changeIndexes(ctx, t, &command.KVSetTable{Table: t.ID, CreateIndex: &command.KVIndexSpec{
		Name: sendable(ix.Name), Text: ix.Text, Field: ix.Field, Unique: ix.Unique, Language: sendable(ix.Language),
	}})
	if err != nil || !ix.Unique {
		return err
	}
	return k.awaitUnique(ctx, t, ix)
}

// DropIndex removes an index; dc.NotFound if there is none.
func (k *KV) DropIndex(ctx context.Context, t Descriptor, name string) error {
	return k.changeIndexes(ctx, t, &command.KVSetTable{Table: t.ID, DropIndex: new(sendable(name))})
}

// JSONIndexes returns the sorted names of a table's JSON indexes. Unlike TableStat it asks only the table's home.
func (k *KV) JSONIndexes(ctx context.Context, t Descriptor) (names []string, _ error) {
	ask := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVStatReply, error) {
		return c.Stat(ctx, &dcpb.KVStatRequest{Header: h, Table: t.ID})
	}
	reply, err := kvCall(ctx, k.c.Query, t.Group, ask)
	for _, ix := range reply.GetIndexes() {
		if !ix.Spec.Text {
			names = append(names, ix.Spec.Name)
		}
	}
	slices.Sort(names)
	return names, k.named(ctx, t, err)
}

// sendable turns a name that protobuf would refuse into one that the service refuses, with a better message.
func sendable(name string) string { return strings.ToValidUTF8(name, "\ufffd") }

func (k *KV) changeIndexes(ctx context.Context, t Descriptor, c *command.KVSetTable) error {
	if err := k.c.cfg.Formats.Check(dc.Format012); err != nil { // a leader of 0.11 would ignore the fields
		return err
	}
	return k.atHome(ctx, t, func(ctx context.Context, cc dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return cc.Configure(ctx, &dcpb.KVConfigureRequest{Header: h, Settings: c})
	})
}

// indexStats adds up, for each index that the home knows, what the groups with ranges have said.
func indexStats(home *dcpb.KVStatReply, said map[dc.GroupID]*dcpb.KVStatReply) (all []KVIndexStat) {
	for _, defined := range home.Indexes {
		spec, total := defined.Spec, uint64(0)
		overQuota, overfull := false, false
		st := KVIndexStat{Percent: 100, KVIndex: KVIndex{
			Name: spec.Name, Text: spec.Text, Field: spec.Field, Unique: spec.Unique, Language: spec.Language,
		}}
		for _, r := range said {
			if len(r.Ranges) == 0 {
				continue
			}
			info := &dcpb.KVIndexInfo{Building: true} // of a group that has not been told yet
			i := slices.IndexFunc(r.Indexes, func(x *dcpb.KVIndexInfo) bool { return x.Spec.Id == spec.Id })
			if i >= 0 {
				info = r.Indexes[i]
			}
			st.add(info, r.Rows)
			total += r.Rows
			overQuota, overfull = overQuota || info.OverQuota, overfull || info.Overfull
		}
		switch {
		case overQuota:
			st.Failure = quotaFailure
		case spec.Failed && overfull:
			st.Failure = overfullFailure
		case spec.Failed:
			st.Failure = uniqueFailure
		case spec.Unique && !spec.Verified:
			st.Building = true
		}
		if st.Building {
			st.Percent = int(min(99, 100*(st.Rows+st.Skipped)/max(1, total)))
		}
		all = append(all, st)
	}
	return all
}

// add counts a group in. Its index also has the rows of ranges that arrive or have left, which it does not serve.
func (st *KVIndexStat) add(info *dcpb.KVIndexInfo, servedRows uint64) {
	rows := min(info.Rows, servedRows)
	skipped := min(info.Skipped, rows)
	st.Rows, st.Skipped = st.Rows+rows-skipped, st.Skipped+skipped
	st.Pending, st.Lag = st.Pending+info.Pending, max(st.Lag, time.Duration(info.LagMs)*time.Millisecond)
	st.Building = st.Building || info.Building
}

// buildPoll is the longest pause between two tries to use an index that is being built.
const buildPoll = 200 * time.Millisecond

// whileBuilding repeats try while it returns dc.Busy, for less than dc.OpTimeout and until ctx's deadline is near.
func whileBuilding(ctx context.Context, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	backoff := retry.Backoff{First: firstBackoff, Max: buildPoll, Jitter: retry.Around}
	for {
		err := try()
		if end, _ := ctx.Deadline(); !errors.Is(err, dc.Busy) || time.Until(end) < 5*buildPoll {
			return err
		}
		if !backoff.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// lookUp is Scan with an index.
func (k *KV) lookUp(ctx context.Context, t Descriptor, s KVScan, fn func(KVPair) error) error {
	const op = "kv.scan"
	if err := k.c.cfg.Formats.Check(dc.Format012); err != nil { // a leader of 0.11 would send all rows
		return err
	}
	switch {
	case s.Index == "":
		return dc.Errorf(dc.Invalid, op, t.Name, "value needs index=NAME")
	case s.Value != "" && s.From+s.To != "":
		return dc.Errorf(dc.Invalid, op, t.Name, "use either value, or from and to")
	case s.Value == "" && s.After != "" && s.AfterValue == "":
		return dc.Errorf(dc.Invalid, op, t.Name, "in a range of an index, after needs after-value too")
	}
	start, end, err := jsonfield.Bounds(s.From, s.To)
	if err != nil {
		return dc.Wrap(err, op, t.Name)
	}
	s.lookup = &dcpb.KVLookup{
		Index: sendable(s.Index), Start: []byte(start), End: []byte(end),
		AfterValue: []byte(s.AfterValue), AfterKey: []byte(s.After),
	}
	if s.From, s.To, s.After = "", "", ""; s.Value != "" {
		for _, v := range jsonfield.Matches(s.Value) {
			s.lookup.Equal = append(s.lookup.Equal, []byte(v))
		}
	}
	var stopped error // fn's own dc.Busy must not repeat the scan
	err = whileBuilding(ctx, func() error {
		err := k.Scan(ctx, t, s, func(p KVPair) error {
			stopped = fn(p)
			return stopped
		})
		if stopped != nil {
			return nil
		}
		return err
	})
	return cmp.Or(stopped, err)
}

// compare gives the order of two rows in a scan that is not reversed.
func (s *KVScan) compare(a, b *dcpb.KVPair) int {
	if s.Value == "" && !bytes.Equal(a.Indexed, b.Indexed) {
		return bytes.Compare(a.Indexed, b.Indexed)
	}
	return dc.CompareKeys(a.Key, b.Key)
}
