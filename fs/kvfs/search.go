package kvfs

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const searchUsage = `# Write a request, then read KEY<TAB>SCORE lines from the same descriptor, best first:
# exec 3<>search; echo 'index=NAME limit=10 QUERY' >&3; cat <&3
# Before the query: index=NAME limit=N format=tsv|json. In it: words, "phrases", prefix*, AND, OR, NOT, ( ).
# To create an index: echo 'index NAME text' > ctl
`

type searchRequest struct {
	client.KVSearch
	format string
}

var (
	optionWord   = regexp.MustCompile(`^[a-z-]+=`)
	endOfOptions = regexp.MustCompile(`^--(\s|$)`)
	// lateOption matches a query that has an option outside its phrases.
	lateOption = regexp.MustCompile(`^(?:[^"]|"[^"]*")*\s(index|limit|format)=`)
)

// parseSearch reads the options of a search request. The store parses the query.
func parseSearch(request []byte) (searchRequest, error) {
	r := searchRequest{format: "tsv"}
	words, query, err := cutOptions(request)
	var limit uint64
	if err == nil {
		err = strict.Apply(words, strict.String("index", "NAME", &r.Index), strict.Positive("limit", "N", &limit),
			strict.Choice("format", &r.format, "tsv", "json"))
	}
	if err == nil && r.Index == "" {
		err = dc.Errorf(dc.Invalid, "", "", "the request must start with index=NAME; .dc/stat lists the indexes")
	}
	r.Query, r.Limit = query, int(min(limit, math.MaxInt32))
	return r, dc.Wrap(err, "kv.search", "")
}

// cutOptions splits a request before its first word that is not NAME=VALUE, or at the word "--".
func cutOptions(request []byte) (options []string, query string, err error) {
	text, err := strict.Text(request)
	for rest, lineStart := string(text), true; err == nil; {
		trimmed := strings.TrimLeft(rest, strict.Space)
		lineStart = lineStart || strings.Contains(rest[:len(rest)-len(trimmed)], "\n")
		switch rest = trimmed; {
		case lineStart && strings.HasPrefix(rest, "#"):
			_, rest, _ = strings.Cut(rest, "\n")
		case optionWord.MatchString(rest):
			var word string
			word, rest, err = cutWord(rest)
			options, lineStart = append(options, word), false
		case endOfOptions.MatchString(rest):
			return options, strings.Trim(rest[len("--"):], strict.Space), nil
		case lateOption.MatchString(rest):
			err = dc.Errorf(dc.Invalid, "", "", "%s= must come before the query; to search for it, put it in quotes",
				lateOption.FindStringSubmatch(rest)[1])
		default:
			return options, strings.TrimRight(rest, strict.Space), nil
		}
	}
	return nil, "", err
}

func searchSpec(s indexStore, t client.Descriptor) synth.CloneSpec {
	return synth.CloneSpec{
		Attr: door(t, mayRead), Usage: searchUsage, AsOpener: true, Question: true, Repeatable: true,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseSearch(request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := parseSearch(request)
			if err != nil {
				return nil, err
			}
			return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error { // outlasts an EINTR
				return r.answer(ctx, s, t, emit)
			}), nil
		},
	}
}

func (r searchRequest) answer(ctx context.Context, s indexStore, t client.Descriptor, emit func([]byte) error) error {
	t, err := forCaller(ctx, s, t)
	if err != nil {
		return err
	}
	hits, err := s.Search(ctx, t, r.KVSearch)
	if err != nil {
		return err
	}
	var lines []byte
	for _, hit := range hits {
		score := strconv.FormatFloat(hit.Score, 'f', -1, 32) // about 7 digits and no exponent, for sort -n
		if r.format == "json" {
			lines = fmt.Appendf(appendMember(append(lines, '{'), "key", []byte(hit.Key)), `,"score":%s}`+"\n", score)
		} else {
			lines = appendTSV(lines, client.KVPair{Key: hit.Key, Value: []byte(score)}, false)
		}
	}
	return emit(lines)
}
