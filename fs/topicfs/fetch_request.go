package topicfs

import (
	"math"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const fetchUsage = `# Write a request, then read messages on the same descriptor.
#   from=POSITION  where to begin in each partition: earliest (the default), latest, an offset, -N (before the end),
#                  a time such as 2006-01-02T15:04:05Z, or an age such as -10m
#   partition=N    read only this partition
#   limit=N        stop after N messages
#   follow         wait for new messages at the end of the log
#   format=json    {"offset":17,"time":"...","key":"...","value":"..."} per line (the default);
#                  format=raw prints messages as the file log does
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
	r, format := fetchRequest{limit: math.MaxUint64}, "json"
	words, err := strict.Words([]byte(request))
	if err == nil {
		err = strict.Apply(words,
			strict.Value("from", "POSITION", func(value string) (err error) {
				r.from, err = parsePosition(value)
				return err
			}),
			strict.Value("partition", "N", func(value string) error {
				n, err := parseNumber(value)
				r.only = &n
				return err
			}),
			strict.Positive("limit", "N", &r.limit),
			strict.Flag("follow", &r.follow),
			strict.Choice("format", &format, "json", "raw"),
		)
	}
	r.raw = format == "raw"
	return r, dc.Wrap(err, "topic.fetch", t.d.Name)
}
