package jobfs

import (
	"bytes"
	"context"
	"encoding/json"
	"io"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/work"
)

const queryUsage = `# Write a request, and read a line of JSON for each batch job.
#   {}                   the live jobs
#   {"since_ms": TIME}   and those that have ended since then, in Unix milliseconds
#   {"ids": [12, 17]}    these jobs
# Any of them can be narrowed with "mine": true, "uids": [UID, ...] and "names": [NAME, ...].
`

// query is /dc/jobs/.dc/query.
func (r *room) query(key string) synth.File {
	return synth.Clone(key, synth.CloneSpec{
		AsOpener: true, Question: true, Repeatable: true, Usage: queryUsage,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseQuery(request)
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			q, err := parseQuery(request)
			if err != nil {
				return nil, err
			}
			return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
				return r.jobs.Batches(ctx, q, func(j *work.BatchJob) error { return emit(jsonLine(j)) })
			}), nil
		},
	})
}

func parseQuery(request []byte) (q work.BatchQuery, err error) {
	const op = "job.query"
	text, err := strict.Text(request)
	if err == nil {
		q, err = strict.JSON[work.BatchQuery](text)
	}
	switch {
	case err != nil:
		return q, dc.Wrap(err, op, "")
	case q.IDs != nil && len(q.IDs) == 0, q.UIDs != nil && len(q.UIDs) == 0, q.Names != nil && len(q.Names) == 0:
		return q, dc.Errorf(dc.Invalid, op, "", "a list is empty; leave it out to select all jobs")
	case q.IDs != nil && q.SinceMs != nil:
		return q, dc.Errorf(dc.Invalid, op, "", "ids and since_ms exclude each other")
	}
	return q, nil
}

// nodesJSON is /dc/jobs/.dc/nodes.json.
func (r *room) nodesJSON(key string) synth.File {
	return synth.Listing(key, func(context.Context) synth.Source {
		seen := 0
		return synth.Pages(func(ctx context.Context) (lines []byte, _ error) {
			loads, err := r.jobs.Loads(ctx, seen)
			if err == nil && len(loads) == 0 {
				return nil, io.EOF
			}
			seen += len(loads)
			for _, l := range loads {
				lines = append(lines, jsonLine(work.NodeLine{
					Name: l.Node.Name, State: l.Node.State(), Labels: l.Node.Labels,
					Capacity: work.QuantitiesOf(l.Node.Capacity), Reserved: work.QuantitiesOf(l.Reserved),
					GPUs: nodeGPUs(l),
				})...)
			}
			return lines, err
		})
	})
}

func jsonLine[T *work.BatchJob | work.NodeLine](v T) []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(v) // these types always have a JSON form
	return b.Bytes()
}
