package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/logs"
)

// logRows is how many log lines one answer has.
const logRows = 300

// A logCursor is where the next page begins. Lines that arrived together have one time, so a time is not enough.
type logCursor struct {
	Until time.Time `json:"until"`
	Skip  int       `json:"skip"` // how many of the newest lines before Until have been shown
}

type logList struct {
	Records []logs.Record `json:"records"` // newest first
	Older   *logCursor    `json:"older,omitempty"`
	Notes   []string      `json:"notes"`
	Missing missing       `json:"missing"`
}

// log gives the newest lines that match. Each parameter becomes one word of the query, whatever it contains.
func (p *page) log(ctx context.Context, q url.Values) (logList, error) {
	var words []string
	for _, name := range []string{"grep", "job", "node", "user", "level", "since", "until"} {
		if value := q.Get(name); value != "" {
			words = append(words, name+"="+value)
		}
	}
	query, queryErr := logs.ParseWords(words, p.Now())
	rows, rowsErr := number(q, "rows")
	skip, skipErr := number(q, "skip")
	task, taskErr := number(q, "task")
	if err := cmp.Or(queryErr, rowsErr, skipErr, taskErr); err != nil {
		return logList{}, err
	}
	if q.Get("task") != "" {
		if query.Job == "" {
			return logList{}, dc.Errorf(dc.Invalid, "", "", "name the job of task %d too", task)
		}
		query.Task = &task
	}
	end := min(int(skip+min(cmp.Or(rows, logRows), logRows)), logs.MaxLast)
	query.Last = uint64(min(end+1, logs.MaxLast))
	r, err := p.Logs.Search(ctx, query)
	slices.Reverse(r.Records)
	list := logList{Notes: first(r.Notes, maxNames), Missing: missingOf(r.Missing)}
	if len(r.Records) > end {
		next := r.Records[end].Time
		same := slices.IndexFunc(r.Records, func(r logs.Record) bool { return r.Time.Equal(next) })
		list.Older, r.Records = &logCursor{next.UTC().Add(time.Nanosecond), end - same}, r.Records[:end]
	}
	list.Records = first(r.Records[min(int(skip), len(r.Records)):], logRows)
	users := p.userNames(ctx)
	for i := range list.Records {
		list.Records[i].Source = users.source(list.Records[i].Source)
		list.Records[i].Message = shorten(list.Records[i].Message)
	}
	return list, err
}
