package kvfs

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

const scanUsage = `# Write a request, then read rows from the same descriptor: exec 3<>scan; echo 'prefix=a limit=10' >&3; cat <&3
# from=KEY to=KEY after=KEY prefix=TEXT match=REGEXP at=REVISION limit=N keys-only reverse format=json|tsv|binary
# range=START/END (bounds as in .dc/ranges); or just some rows: key=KEY key=KEY ...
`

type scanRequest struct {
	client.KVScan
	format string
	keys   []string // instead of a scan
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
		case "key":
			r.keys = append(r.keys, value)
		case "range":
			start, end, ok := strings.Cut(value, "/")
			if r.Start, r.End = boundOf(start), boundOf(end); !ok || strings.Contains(end, "/") {
				return r, dc.Errorf(dc.Invalid, "kv.scan", "", "range=%s: two bounds as .dc/ranges has them, like range=-/m", value)
			}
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
			return r, dc.Errorf(dc.Invalid, "kv.scan", "", "unknown word %q; known are from= to= after= prefix= match= at= limit= range= key= keys-only reverse format=", w)
		}
	}
	if len(r.keys) > 0 && r.KVScan != (client.KVScan{KeysOnly: r.KeysOnly}) {
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "key= goes with keys-only and format= only")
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

func (r *scanRequest) rows(ctx context.Context, s Store, t client.Descriptor, fn func(client.KVPair) error) error {
	if len(r.keys) > 0 {
		return s.Gets(ctx, t, r.keys, !r.KeysOnly, fn)
	}
	return s.Scan(ctx, t, r.KVScan, fn)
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
				err := r.rows(ctx, s, t, func(p client.KVPair) (err error) {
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
