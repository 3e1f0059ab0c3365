package kvfs

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// control is a table's hidden directory.
func control(s Store, t client.Descriptor) synth.Dir {
	k := key(t, "", true) + controlName
	children := []synth.Named{
		{Name: "at", Node: revisions{synth.Static(k + "//at"), s, t}}, // no row has an empty segment
		{Name: "watch", Node: synth.Clone(k+"/watch", watchSpec(s, t))},
		{Name: "ctl", Node: synth.Ctl(k+"/ctl", ctl(s, t))},
		{Name: "load", Node: newLoad(k+"/load", s, t)},
		{Name: "ranges", Node: synth.Value(k+"/ranges", synth.ValueSpec{Read: func(ctx context.Context) ([]byte, error) {
			st, err := s.TableStat(ctx, t)
			if err != nil {
				return nil, err
			}
			leader := "-"
			if st.Leader != 0 {
				leader = st.Leader.String()
			}
			var out []byte
			for _, g := range st.Ranges {
				out = fmt.Appendf(out, "%s %s %s %s %d\n", boundText(g.Start), boundText(g.End), t.Group, leader, g.Bytes)
			}
			return out, nil
		}})},
		{Name: "scan", Node: synth.Clone(k+"/scan", scanSpec(s, t))},
		{Name: "txn", Node: synth.Clone(k+"/txn", txnSpec(s, t))},
	}
	return synth.Static(k, append(children, synth.StatusFiles("stat", k+"/stat", func(ctx context.Context) ([]synth.Pair, error) {
		st, err := s.TableStat(ctx, t)
		if err != nil {
			return nil, err
		}
		return []synth.Pair{
			{Key: "table", Value: t.Name},
			{Key: "id", Value: t.ID},
			{Key: "rows", Value: st.Rows},
			{Key: "bytes", Value: st.Bytes},
			{Key: "ranges", Value: len(st.Ranges)},
			{Key: "revision", Value: uint64(st.Revision)},
			{Key: "history", Value: historyText(st)},
			{Key: "oldest", Value: uint64(st.Oldest)},
			{Key: "created", Value: t.Created},
			{Key: "changed", Value: st.ModTime},
		}, nil
	})...)...)
}

// boundText writes a range's bound: - for none, and in quotes, as a Go string, what would not read as one word.
func boundText(key string) string {
	if key == "" {
		return "-"
	}
	if quoted := strconv.Quote(key); key == "-" || len(quoted) != len(key)+2 || strings.Contains(key, " ") {
		return quoted
	}
	return key
}

func ctl(s Store, t client.Descriptor) synth.CtlSpec {
	settings := func(ctx context.Context) ([]byte, error) {
		st, err := s.TableStat(ctx, t)
		ttl := "unlimited"
		if st.TTL > 0 {
			ttl = st.TTL.String()
		}
		return fmt.Appendf(nil, "ttl %s\nhistory %s\n", ttl, historyText(st)), err
	}
	return synth.CtlSpec{Path: "kv/" + t.Name + "/.dc/ctl", Settings: settings, Commands: []synth.Command{
		{
			Name: "ttl", Usage: "DURATION|unlimited",
			Do: func(ctx context.Context, args []string) error {
				ttl, err := synth.Duration(strings.Join(args, " "), dc.MaxKVTTL)
				if err = cmp.Or(err, ownerOnly(ctx, "kv.ctl", t)); err != nil {
					return err
				}
				return s.SetTableTTL(ctx, t, ttl)
			},
		},
		{
			Name: "drop",
			Do: func(ctx context.Context, args []string) error {
				if len(args) > 0 {
					return dc.Errorf(dc.Invalid, "kv.drop", t.Name, "drop takes no words: it drops this table and all its rows")
				}
				if err := ownerOnly(ctx, "kv.drop", t); err != nil {
					return err
				}
				return s.DropTable(ctx, t, false)
			},
		},
		{Name: "history", Usage: "DURATION|none", Do: func(ctx context.Context, args []string) error { return setHistory(ctx, s, t, strings.Join(args, " ")) }},
		atBound("split", t, s.Split), atBound("merge", t, s.Merge),
	}}
}

func setHistory(ctx context.Context, s Store, t client.Descriptor, word string) error {
	keep, err := synth.Duration(word, dc.MaxKVTTL)
	if keep = cmp.Or(keep, dc.MaxKVTTL); word == noHistory {
		keep, err = 0, nil
	}
	if err = cmp.Or(err, ownerOnly(ctx, "kv.ctl", t)); err != nil {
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

func atBound(verb string, t client.Descriptor, do func(context.Context, client.Descriptor, string) error) synth.Command {
	return synth.Command{Name: verb, Usage: "KEY", Do: func(ctx context.Context, args []string) error {
		key, err := fields(strings.Join(args, " "))
		if err != nil || len(key) != 1 {
			return dc.Errorf(dc.Invalid, "kv."+verb, t.Name, "%s takes one key, the first row of a range; in double quotes if it has spaces", verb)
		}
		if err := ownerOnly(ctx, "kv."+verb, t); err != nil {
			return err
		}
		return do(ctx, t, key[0])
	}}
}

// Bits of a table's mode.
const (
	mayRead  = 4
	mayWrite = 2
)

// door is a file that a table's owner may use, and who else has a right to the table. Modes of rows count for nothing behind it.
func door(t client.Descriptor, right uint32) synth.Attr {
	a := synth.Attr{Mode: 0o600, UID: t.UID, GID: t.GID}
	for _, shift := range []int{0, 3} {
		if t.Mode>>shift&right != 0 {
			a.Mode |= (mayRead | mayWrite) << shift
		}
	}
	return a
}

// ownerOnly lets a table's owner and root through.
func ownerOnly(ctx context.Context, op string, t client.Descriptor) error {
	if p, _ := dc.PrincipalOf(ctx); p.UID != 0 && p.UID != t.UID {
		return dc.Errorf(dc.NotOwner, op, t.Name, "only its owner (uid %d) and root may do that to a table", t.UID)
	}
	return nil
}

const scanUsage = `# Write a request, then read rows from the same descriptor: exec 3<>scan; echo 'prefix=a limit=10' >&3; cat <&3
# from=KEY to=KEY after=KEY prefix=TEXT match=REGEXP at=REVISION limit=N keys-only reverse format=json|tsv|binary
`

type scanRequest struct {
	client.KVScan
	format string
}

// parseScan reads the words of a scan request. Values may be quoted as Go strings when they hold spaces.
func parseScan(request []byte) (scanRequest, error) {
	r := scanRequest{format: "json"}
	words, err := fields(string(request))
	if err != nil {
		return r, err
	}
	for _, w := range words {
		name, value, _ := strings.Cut(w, "=")
		switch name {
		case "from":
			r.From = value
		case "to":
			r.To = value
		case "prefix":
			r.Prefix = value
		case "after":
			r.After = value
		case "match":
			if r.Match = value; !utf8.ValidString(value) {
				return r, dc.Errorf(dc.Invalid, "kv.scan", "", "match= is not UTF-8")
			}
		case "at":
			if r.At, err = parseRevision(value); err != nil {
				return r, err
			}
		case "keys-only":
			r.KeysOnly = true
		case "reverse":
			r.Reverse = true
		case "limit":
			if r.Limit, err = strconv.ParseUint(value, 10, 63); err != nil {
				return r, dc.Errorf(dc.Invalid, "kv.scan", "", "limit=%s is not a number", value)
			}
		case "format":
			if r.format = value; formats[value] == nil {
				return r, dc.Errorf(dc.Invalid, "kv.scan", "", "format=%s: json or tsv, or binary", value)
			}
		default:
			return r, dc.Errorf(dc.Invalid, "kv.scan", "", "unknown word %q; known are from= to= after= prefix= match= at= limit= keys-only reverse format=", w)
		}
	}
	return r, nil
}

// fields splits at white space; a value may be a Go string in double quotes.
func fields(s string) ([]string, error) {
	var out []string
	for s = strings.TrimSpace(s); s != ""; s = strings.TrimSpace(s) {
		end := strings.IndexAny(s, " \t\n\"")
		if end < 0 {
			return append(out, s), nil
		}
		if s[end] != '"' {
			out, s = append(out, s[:end]), s[end:]
			continue
		}
		quoted, err := strconv.QuotedPrefix(s[end:])
		if err != nil {
			return nil, dc.Errorf(dc.Invalid, "kv.scan", "", "a quote is not closed: %s", s[end:])
		}
		text, _ := strconv.Unquote(quoted) // QuotedPrefix has checked it
		out, s = append(out, s[:end]+text), s[end+len(quoted):]
	}
	return out, nil
}

func scanSpec(s Store, t client.Descriptor) synth.CloneSpec {
	return synth.CloneSpec{
		Attr: door(t, mayRead), Usage: scanUsage,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseScan(request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := parseScan(request)
			if err != nil {
				return nil, err
			}
			return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
				var lines []byte
				err := s.Scan(ctx, t, r.KVScan, func(p client.KVPair) (err error) {
					if lines = formats[r.format](lines, p, r.KeysOnly); len(lines) >= 64*dc.KiB || r.Match != "" { // the next match may be far
						lines, err = lines[:0], emit(lines)
					}
					return err
				})
				if len(lines) > 0 {
					err = cmp.Or(err, emit(lines))
				}
				return err
			}), nil
		},
	}
}
