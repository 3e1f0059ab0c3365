package kvfs

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/srv/client"
	"missingos/srv/dc"
)

const scanUsage = `# Write a request, then read rows from the same descriptor: exec 3<>scan; echo 'prefix=a limit=10' >&3; cat <&3
# from=KEY to=KEY after=KEY prefix=TEXT match=REGEXP at=REVISION limit=N resume keys-only reverse format=json|tsv|binary
# range=START/END (bounds as in .dc/ranges); or just some rows: key=KEY key=KEY ...
`

type scanRequest struct {
	client.KVScan
	format string
	keys   []string // instead of a scan
	resume bool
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
			r.Start, r.End, _ = strings.Cut(value, "/")
		case "resume":
			r.resume = true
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
			return r, dc.Errorf(dc.Invalid, "kv.scan", "", "unknown word %q; known are from= to= after= prefix= match= at= limit= range= key= resume keys-only reverse format=", w)
		}
	}
	if r.resume && r.format != "json" {
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "resume goes with format=json only")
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
		if bounds, ok := strings.CutPrefix(s, "range="); ok {
			word, rest, err := takeRange(bounds)
			if err != nil {
				return nil, err
			}
			out, s = append(out, "range="+word), rest
			continue
		}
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

// takeRange reads two bounds as .dc/ranges has them, with a slash between, and gives them without quotes: no bound has a slash.
func takeRange(text string) (word, rest string, err error) {
	start, rest, first := takeBound(text)
	rest, slash := strings.CutPrefix(rest, "/")
	end, rest, second := takeBound(rest)
	if !first || !slash || !second || strings.Contains(start+end, "/") || rest != "" && strings.TrimSpace(rest[:1]) != "" {
		return "", "", dc.Errorf(dc.Invalid, "kv.scan", "", `range= takes two bounds as .dc/ranges has them, like range=-/m or range="a b"/-`)
	}
	return start + "/" + end, rest, nil
}
