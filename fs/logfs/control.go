package logfs

import (
	"context"
	"fmt"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/units"
	"missingos/srv/logs"
	"missingos/srv/logs/service"
)

const (
	queryKey   = "log/.dc/query"
	queryUsage = `# Write a query, then read the lines that match it from the same descriptor. All words are optional:
# since=10m until=2006-01-02T15:04:05Z job=JOB node=NODE user=USER level=warn grep=REGEXP
# last=N limit=N follow format=json
`
	maxQueryBytes = 64 << 10

	day               = 24 * time.Hour
	maxRetention      = 3650 * day
	minRetentionBytes = 1 << 20
	minRate           = 1 << 10
)

func control(s *service.Service) synth.Dir {
	// Their size is 0, as in /proc. To know it would ask all nodes at every look-up.
	stat := func(name string, format func([]synth.Pair) []byte) synth.Named {
		return synth.Named{Name: name, Node: synth.Value("log/.dc/"+name, synth.ValueSpec{
			Size: func(context.Context) (int64, error) { return 0, nil },
			Read: func(ctx context.Context) ([]byte, error) { return format(status(ctx, s)), ctx.Err() },
		})}
	}
	return synth.Static("log/.dc", stat("stat", synth.StatusText), stat("stat.json", synth.StatusJSON),
		synth.Named{Name: "query", Node: query(s)}, synth.Named{Name: "ctl", Node: ctl(s)})
}

func query(s *service.Service) synth.File {
	parse := func(ctx context.Context, request []byte) (logs.Query, error) {
		q, err := logs.ParseQuery(request, s.Now())
		return q, dc.Wrap(err, "query", synth.PathOf(ctx, queryKey))
	}
	return synth.Clone(queryKey, synth.CloneSpec{
		Usage: queryUsage, Max: maxQueryBytes, Question: true, AsOpener: true, Resumes: true,
		Validate: func(ctx context.Context, request []byte) error {
			_, err := parse(ctx, request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			q, err := parse(ctx, request)
			if err != nil {
				return nil, err
			}
			src, err := answer(ctx, s, func(ctx context.Context) (*service.Search, error) { return s.Begin(ctx, q) })
			return src, dc.Wrap(err, "query", synth.PathOf(ctx, queryKey))
		},
	})
}

func ctl(s *service.Service) synth.File {
	setting := func(name service.Setting, usage string, parse func(string) (int64, error)) synth.Command {
		return synth.Command{Name: string(name), Usage: usage, Do: func(ctx context.Context, args []string) error {
			if len(args) != 1 {
				return dc.Errorf(dc.Invalid, "", "", "expected one argument")
			}
			value, err := parse(args[0])
			if err != nil {
				return err
			}
			return s.Set(ctx, name, value)
		}}
	}
	return synth.Ctl("log/.dc/ctl", synth.CtlSpec{
		Attr: synth.Attr{Mode: 0o644, UID: s.Owner()}, AdminPath: "log/.dc/ctl",
		Commands: []synth.Command{
			setting(service.Retention, "DURATION", parseAge),
			setting(service.RetentionBytes, "SIZE", sizeFrom(minRetentionBytes)),
			setting(service.Rate, "SIZE", parseRate),
			{Name: "seal", Do: func(ctx context.Context, args []string) error {
				if len(args) > 0 {
					return dc.Errorf(dc.Invalid, "seal", "", "takes no arguments")
				}
				return s.Seal(ctx)
			}},
		},
		Settings: func(context.Context) ([]byte, error) { return synth.StatusText(settings(s)), nil },
	})
}

func parseAge(word string) (int64, error) {
	age, err := synth.Duration(word, maxRetention)
	return int64(age), err
}

func parseRate(word string) (int64, error) {
	if _, err := units.ParseRate(word); err != nil && word != "unlimited" {
		return 0, dc.Errorf(dc.Invalid, "", "", "%w", err)
	}
	return sizeFrom(minRate)(strings.TrimSuffix(word, "/s"))
}

func sizeFrom(least int64) func(string) (int64, error) {
	return func(word string) (int64, error) {
		size, err := synth.Size(word)
		if err == nil && size != 0 && int64(size) < least {
			err = dc.Errorf(dc.Invalid, "", "", "%s is less than %s", word, synth.SizeText(least))
		}
		return int64(size), err
	}
}

// settings are in the form that ctl takes.
func settings(s *service.Service) []synth.Pair {
	age := time.Duration(s.Setting(service.Retention))
	ageText := age.String()
	if age == 0 {
		ageText = "unlimited"
	} else if age%day == 0 {
		ageText = fmt.Sprintf("%dd", age/day)
	}
	return []synth.Pair{
		{Key: string(service.Retention), Value: ageText},
		{Key: string(service.RetentionBytes), Value: synth.SizeText(s.Setting(service.RetentionBytes))},
		{Key: string(service.Rate), Value: synth.SizeText(s.Setting(service.Rate))},
	}
}

func status(ctx context.Context, s *service.Service) []synth.Pair {
	st := s.Status(ctx)
	pairs := append(settings(s), []synth.Pair{
		{Key: "nodes", Value: st.Nodes},
		{Key: "missing", Value: st.Missing},
		{Key: "bytes", Value: st.DiskBytes},
		{Key: "segments", Value: st.Segments},
		{Key: "uncopied-segments", Value: st.UncopiedSegments},
		{Key: "copied-bytes", Value: st.CopiedBytes},
		{Key: "received-lines", Value: st.ReceivedLines},
		{Key: "dropped-lines", Value: st.DroppedLines},
		{Key: "syslog", Value: st.Syslog},
	}...)
	for _, problem := range st.Problems {
		pairs = append(pairs, synth.Pair{Key: "problem", Value: problem})
	}
	return pairs
}
