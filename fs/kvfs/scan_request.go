package kvfs

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dc/strict"
)

const scanUsage = `# Write a request, then read rows from the same descriptor: exec 3<>scan; echo 'prefix=a limit=10' >&3; cat <&3
# from=KEY to=KEY after=KEY prefix=TEXT match=REGEXP at=REVISION limit=N resume keys-only reverse format=json|tsv|binary
# range=START/END (bounds as in .dc/ranges); or just some rows: key=KEY key=KEY ...
# index=NAME: in the order of an index, with value=VALUE, or with from=VALUE to=VALUE after-value=VALUE
# skip-denied: skip rows that you may not read, instead of failing
# format=tsv-exact: as tsv, which leaves out a value's last newline, but with it
# expires: in JSON, add the time at which a row expires, which a load keeps
`

type scanRequest struct {
	client.KVScan
	format string
	keys   []string // instead of a scan
	resume bool
	done   scanPosition
}

// parseScan reads the words of a scan request. Values may be quoted as Go strings when they hold spaces.
func parseScan(request []byte) (scanRequest, error) {
	r := scanRequest{format: "json"}
	words, err := strict.WordsFunc(request, cutWord)
	if err == nil {
		err = strict.Apply(words, r.options(slices.Contains(words, "resume"))...)
	}
	switch {
	case err != nil:
		return r, dc.Wrap(err, "kv.scan", "")
	case r.resume && r.format != "json":
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "resume can only be used with format=json")
	case r.Expires && r.format != "json":
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "expires can only be used with format=json")
	case len(r.keys) > 0 && r.KVScan != (client.KVScan{KeysOnly: r.KeysOnly}):
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "key= can only be combined with keys-only and format=")
	case r.Index != "" && r.At != 0:
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "an index has no history: leave out either at= or index=")
	case r.AfterValue != "" && (r.Index == "" || r.Value != ""):
		return r, dc.Errorf(dc.Invalid, "kv.scan", "", "after-value= needs index=, and cannot be combined with value=")
	}
	return r, nil
}

func (r *scanRequest) options(resume bool) []strict.Option {
	after := strict.String("after", "KEY", &r.After)
	afterValue := strict.Value("after-value", "VALUE", func(value string) error {
		r.AfterValue = jsonfield.Parse(value)
		return nil
	})
	if resume { // the answer ends with an after= to add to the request, which may have one already
		after, afterValue = after.Repeatable(), afterValue.Repeatable()
	}
	return []strict.Option{
		strict.String("from", "KEY", &r.From),
		strict.String("to", "KEY", &r.To),
		after,
		strict.String("prefix", "TEXT", &r.Prefix),
		strict.Value("match", "REGEXP", func(value string) error {
			if r.Match = value; !utf8.ValidString(value) {
				return errors.New("invalid UTF-8")
			}
			return nil
		}),
		revisionOption("at", &r.At),
		strict.Positive("limit", "N", &r.Limit),
		strict.Value("range", "START/END", func(value string) error {
			r.Start, r.End, _ = strings.Cut(value, "/")
			return nil
		}),
		strict.Value("key", "KEY", func(value string) error {
			r.keys = append(r.keys, value)
			return nil
		}).Repeatable(),
		strict.Value("index", "NAME", func(value string) error {
			if r.Index = value; value == "" {
				return errors.New("expected the name of an index")
			}
			return nil
		}),
		strict.Value("value", "VALUE", func(value string) error {
			r.Value = cmp.Or(value, `""`) // the empty string, not all values
			return nil
		}),
		afterValue,
		strict.Flag("resume", &r.resume),
		strict.Flag("keys-only", &r.KeysOnly),
		strict.Flag("expires", &r.Expires),
		strict.Flag("reverse", &r.Reverse),
		strict.Flag("skip-denied", &r.SkipDenied),
		strict.Choice("format", &r.format, "json", "tsv", "binary", "tsv-exact"),
	}
}

// cutWord cuts the first word from text. From a double quote on, wherever in the word, it is a Go string.
func cutWord(text string) (word, rest string, err error) {
	if bounds, ok := strings.CutPrefix(text, "range="); ok {
		word, rest, err = takeRange(bounds)
		return "range=" + word, rest, err
	}
	switch end := strings.IndexAny(text, strict.Space+`"`); {
	case end < 0:
		return text, "", nil
	case text[end] == '"':
		return strict.CutQuoted(text, end)
	default:
		return text[:end], text[end:], nil
	}
}

// takeRange reads two bounds as .dc/ranges has them, with a slash between, and gives them without quotes: no bound has a slash.
func takeRange(text string) (word, rest string, err error) {
	start, rest, first := takeBound(text)
	rest, slash := strings.CutPrefix(rest, "/")
	end, rest, second := takeBound(rest)
	if !first || !slash || !second || strings.Contains(start+end, "/") || rest != "" && strings.TrimSpace(rest[:1]) != "" {
		return "", "", dc.Errorf(dc.Invalid, "", "",
			`range= takes two bounds as shown in .dc/ranges, such as range=-/m or range="a b"/-`)
	}
	return start + "/" + end, rest, nil
}
