package kvfs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/strict"
)

// A scanPosition is how far a scan has been answered.
type scanPosition struct {
	client.KVScanProgress
	Rows  uint64
	After []byte // the key of the last
}

// position fails unless the rest of the rows can be read as of the same moment.
func (r *scanRequest) position() (json.RawMessage, error) {
	if r.done.At == 0 || r.Index != "" || r.done.Rows == r.Limit {
		return nil, errors.New("only a scan of a table with history goes on, and not by an index or by keys")
	}
	return handover.Marshal(r.done)
}

// stream emits the rows, and if it is asked for and the limit was reached, a line that says how to go on.
func (r *scanRequest) stream(ctx context.Context, s Store, t client.Descriptor, emit func([]byte) error) error {
	if r.resume && r.At == 0 && r.Index == "" {
		if st, err := s.TableStat(ctx, t); err != nil {
			return err
		} else if st.History > 0 {
			r.At = st.Revision
		}
	}
	var lines []byte
	rows, last, format := r.done.Rows, client.KVPair{}, formats[r.format]
	err := r.rows(ctx, s, t, func(p client.KVPair) (err error) {
		rows, last = rows+1, p
		if lines = format(lines, p, r.KeysOnly); len(lines) >= 64*dc.KiB || r.Match != "" { // the next match may be far
			lines, err = lines[:0], emit(lines)
		}
		return err
	})
	if rows > r.done.Rows {
		r.done.Rows, r.done.After = rows, []byte(last.Key)
	}
	if (err == nil || errors.Is(err, dc.Denied)) && r.resume && rows > 0 && rows == r.Limit {
		words := "after=" + strconv.Quote(last.Key)
		if r.Index != "" && r.Value == "" {
			words = fmt.Sprintf("after-value=%q %s", last.Indexed.String(), words)
		}
		if r.At != 0 {
			words = fmt.Sprintf("at=%d %s", uint64(r.At), words)
		}
		lines = append(appendMember(append(lines, '{'), "resume", []byte(words)), "}\n"...)
	}
	if len(lines) > 0 {
		err = cmp.Or(err, emit(lines))
	}
	return err
}

func (r *scanRequest) rows(ctx context.Context, s Store, t client.Descriptor, fn func(client.KVPair) error) error {
	t, err := forCaller(ctx, s, t)
	if err != nil {
		return err
	}
	if len(r.keys) > 0 {
		return s.Gets(ctx, t, r.keys, !r.KeysOnly, fn)
	}
	rest := r.KVScan
	if rest.Progress = &r.done.KVScanProgress; r.done.Rows > 0 {
		rest.After, rest.Limit = string(r.done.After), r.Limit-min(r.Limit, r.done.Rows)
	}
	return s.Scan(ctx, t, rest, fn)
}

func scanSpec(s Store, t client.Descriptor) synth.CloneSpec {
	return synth.CloneSpec{
		Attr: door(t, mayRead), Usage: scanUsage, AsOpener: true, Question: true, Repeatable: true,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseScan(request)
			return err
		},
		Screen: func(_ context.Context, lines []byte) error {
			if _, err := parseScan(append(slices.Clip(lines), "resume\n"...)); strict.OnlyFinal(err) == nil {
				return nil // that word allows more of those before it
			}
			_, err := parseScan(lines)
			return strict.OnlyFinal(err)
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := parseScan(request)
			if err == nil {
				r.done, _, err = synth.Resumed[scanPosition](ctx)
			}
			if err != nil {
				return nil, err
			}
			r.At = cmp.Or(r.At, r.done.At)
			stream := func(ctx context.Context, emit func([]byte) error) error { return r.stream(ctx, s, t, emit) }
			return synth.ResumablePipe(ctx, stream, r.position), nil
		},
	}
}
