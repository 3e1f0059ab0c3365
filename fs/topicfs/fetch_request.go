package topicfs

import (
	"math"
	"strconv"
	"strings"

	"missingos/srv/dc"
)

const fetchUsage = `# Write a request, then read messages on the same descriptor.
#   from=POSITION  where to begin in each partition: earliest (the default), latest, an offset, -N (before the end),
#                  a time as 2006-01-02T15:04:05Z or as -10m
#   partition=N    only this one
#   limit=N        end after so many messages
#   follow         do not end with the log: wait for more
#   format=json    {"offset":17,"time":"...","key":"...","value":"..."} a line (the default), or format=raw: as in the file log
`

// A fetchRequest is what is written to fetch.
type fetchRequest struct {
	from   position
	only   *uint32
	limit  uint64
	follow bool
	raw    bool
}

func (t topic) parseFetch(request string) (fetchRequest, error) {
	r := fetchRequest{limit: math.MaxUint64}
	for line := range strings.Lines(request) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		for word := range strings.FieldsSeq(line) {
			if err := r.option(word); err != nil {
				return r, dc.Errorf(dc.Invalid, "topic.fetch", t.d.Name, "%s: %w", word, err)
			}
		}
	}
	return r, nil
}

func (r *fetchRequest) option(word string) (err error) {
	switch name, value, _ := strings.Cut(word, "="); {
	case name == "from":
		r.from, err = parsePosition(value)
	case name == "partition":
		r.only = new(uint32)
		*r.only, err = parseNumber(value)
	case name == "limit":
		if r.limit, err = strconv.ParseUint(value, 10, 64); err != nil || r.limit == 0 {
			err = invalid("want a number of messages")
		}
	case word == "follow":
		r.follow = true
	case word == "format=json" || word == "format=raw":
		r.raw = value == "raw"
	default:
		err = invalid("there is no such option; read this file to see those there are")
	}
	return err
}
