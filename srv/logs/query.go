package logs

import (
	"context"
	"errors"
	"math"
	"os/user"
	"regexp/syntax"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/units"
	"missingos/srv/pattern"
)

const (
	// MaxLast bounds [Query.Last], and the records of a [Result].
	MaxLast = 100_000
	// MaxPatternBytes bounds [Filter.Grep].
	MaxPatternBytes = 4096
)

// A Filter selects records. The zero value selects all that the caller may read.
type Filter struct {
	Since, Until time.Time // Since <= time < Until; zero: no bound
	Node, Job    string
	UID          *uint32
	Level        Level  // this one and worse
	Grep         string // a regular expression (RE2) that a part of the message matches
	// Task, with Job, keeps only that task's output and the notes about the whole job, such as that of dropped lines.
	// A node of 0.15 ignores it.
	Task *uint32
}

// A Query is a filter, and what to do with the records that pass it.
type Query struct {
	Filter
	Last   uint64 // begin with the newest so many; 0: with the oldest
	Limit  uint64 // stop after so many; 0: do not
	Follow bool   // go on with new records
	JSON   bool
}

// A Result is the answer to a query.
type Result struct {
	Records []Record // oldest first
	Missing []string // the nodes that did not answer; of those it has only what they had copied to /dc/data
	Notes   []string // a sentence for each missing node, and for anything else that makes the answer incomplete
}

// A Searcher answers queries for the principal of ctx: root gets all records, and other users their own.
type Searcher interface {
	// Search ignores Follow and JSON. It stops after [MaxLast] records or 32 MiB of them, and says so in a note.
	Search(ctx context.Context, q Query) (Result, error)
}

// ParseQuery reads words such as `since=10m job=web grep=timeout`. Durations count back from now. An error is
// dc.Invalid, and gives the number of the wrong word.
func ParseQuery(request []byte, now time.Time) (Query, error) {
	words, err := strict.Words(request)
	if err != nil {
		return Query{}, err
	}
	return ParseWords(words, now)
}

// ParseWords is [ParseQuery] for a request that is already split, and whose values are not quoted.
func ParseWords(words []string, now time.Time) (q Query, err error) {
	var format string
	options := []strict.Option{
		strict.Value("since", "TIME", func(v string) error { return parseTime(v, now, &q.Since) }),
		strict.Value("until", "TIME", func(v string) error { return parseTime(v, now, &q.Until) }),
		strict.Value("job", "JOB", func(v string) error { return parseName(v, &q.Job) }),
		strict.Value("node", "NODE", func(v string) error { return parseName(v, &q.Node) }),
		strict.Value("user", "USER", q.parseUser),
		strict.Value("level", "LEVEL", func(v string) error { return q.Level.UnmarshalText([]byte(v)) }),
		strict.Value("grep", "REGEXP", q.parseGrep),
		strict.Positive("limit", "N", &q.Limit),
		strict.Value("last", "N", q.parseLast),
		strict.Flag("follow", &q.Follow),
		strict.Choice("format", &format, "text", "json"),
	}
	first := map[string]string{}
	for i, word := range words {
		name, _, _ := strings.Cut(word, "=")
		together := []string{word}
		if earlier, again := first[name]; again {
			together = []string{earlier, word} // Apply refuses them if they differ
		}
		first[name] = word
		if err := strict.Apply(together, options...); err != nil {
			return Query{}, dc.Errorf(dc.Invalid, "", "", "word %d: %w", i+1, err)
		}
	}
	q.JSON = format == "json"
	return q, nil
}

func parseName(value string, to *string) error {
	*to = value
	if value == "" || len(value) > dc.MaxNameBytes || strings.ContainsAny(value, "/\x00") || !utf8.ValidString(value) {
		return errors.New("expected a name")
	}
	return nil
}

func parseTime(value string, now time.Time, to *time.Time) error {
	for _, layout := range []string{time.RFC3339Nano, time.DateOnly} {
		if t, err := time.Parse(layout, value); err == nil && t.Year() >= 1970 && t.Year() < 2200 {
			*to = t
			return nil
		}
	}
	ago, err := units.ParseDuration(value)
	if err != nil {
		return errors.New("expected a duration such as 10m or 7d, or a time such as 2006-01-02T15:04:05Z")
	}
	*to = now.Add(-ago)
	return nil
}

func (q *Query) parseUser(value string) error {
	if u, err := user.Lookup(value); err == nil {
		value = u.Uid
	}
	uid, err := strconv.ParseUint(value, 10, 64)
	if err != nil || uid > math.MaxUint32 {
		return errors.New("expected a uid, or the name of a user of this machine")
	}
	q.UID = new(uint32(uid))
	return nil
}

func (q *Query) parseLast(value string) (err error) {
	if q.Last, err = strconv.ParseUint(value, 10, 64); err != nil || q.Last == 0 || q.Last > MaxLast {
		return errors.New("expected a number from 1 to " + strconv.Itoa(MaxLast) + " (MaxLast)")
	}
	return nil
}

func (q *Query) parseGrep(value string) error {
	q.Grep = value
	_, err := ParsePattern(value)
	return err
}

// ParsePattern parses [Filter.Grep]. An error is dc.Invalid.
func ParsePattern(grep string) (*syntax.Regexp, error) {
	if len(grep) > MaxPatternBytes {
		return nil, dc.Errorf(dc.Invalid, "", "", "the pattern exceeds %d bytes (MaxPatternBytes)", MaxPatternBytes)
	}
	if err := pattern.CheckSize(grep); err != nil {
		return nil, err
	}
	re, err := syntax.Parse(grep, syntax.Perl)
	if bad, ok := errors.AsType[*syntax.Error](err); ok {
		return nil, dc.Errorf(dc.Invalid, "", "", "%s: %.64q at position %d of the pattern",
			bad.Code, bad.Expr, max(0, strings.Index(grep, bad.Expr))+1)
	}
	return re, err
}
