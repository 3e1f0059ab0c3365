package metrics

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/dc"
	"missingos/srv/metrics/history"
)

const (
	maxFormBytes = 64 << 10
	maxSelectors = 32 // match[] parameters of one request
)

// Handlers returns Prometheus' HTTP query API by pattern. The context of a request must have a principal.
func (s *Service) Handlers() map[string]http.Handler {
	return map[string]http.Handler{
		"/api/v1/query":               endpoint(s, s.serveQuery),
		"/api/v1/query_range":         endpoint(s, s.serveQueryRange),
		"/api/v1/series":              endpoint(s, s.serveSeries),
		"/api/v1/labels":              endpoint(s, s.serveLabels),
		"/api/v1/label/{name}/values": endpoint(s, s.serveLabelValues),
		"/api/v1/metadata":            endpoint(s, s.serveMetadata),
		"/api/v1/status/buildinfo":    endpoint(s, s.serveBuildInfo),
	}
}

type response[T any] struct {
	Status    string   `json:"status"`
	Data      *T       `json:"data,omitempty"`
	ErrorType string   `json:"errorType,omitempty"`
	Error     string   `json:"error,omitempty"`
	Warnings  []string `json:"warnings,omitempty"`
}

func endpoint[T any](s *Service, serve func(*http.Request) (data T, warnings []string, err error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead && r.Method != http.MethodPost {
			w.Header().Set("Allow", "GET, HEAD, POST")
			http.Error(w, "use GET or POST", http.StatusMethodNotAllowed)
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
		w.Header().Set("Content-Type", "application/json")
		body, err := answerOf(r, serve)
		if err == nil {
			var release func()
			if release, err = s.Hold(len(body)); err == nil {
				defer release()
			}
		}
		if err != nil {
			status, kind := httpStatus(err)
			body, _ = json.Marshal(response[T]{Status: "error", ErrorType: kind, Error: err.Error()}) // only strings
			w.WriteHeader(status)
		}
		_, _ = w.Write(append(body, '\n')) // the client is gone
	})
}

func answerOf[T any](r *http.Request, serve func(*http.Request) (T, []string, error)) ([]byte, error) {
	if err := r.ParseForm(); err != nil {
		return nil, invalid("%w", err)
	}
	data, warnings, err := serve(r)
	if err != nil {
		return nil, err
	}
	return json.Marshal(response[T]{Status: "success", Data: &data, Warnings: warnings})
}

func httpStatus(err error) (status int, errorType string) {
	switch kind := dc.KindOf(err); {
	case kind == dc.TooLarge || errors.Is(err, errEvaluation):
		return http.StatusUnprocessableEntity, "execution"
	case kind == dc.Invalid:
		return http.StatusBadRequest, "bad_data"
	case kind == dc.Denied:
		return http.StatusForbidden, "forbidden"
	case kind == dc.Unavailable || kind == dc.Interrupted:
		return http.StatusServiceUnavailable, "timeout"
	}
	return http.StatusInternalServerError, "internal"
}

// A form reads parameters, and keeps their errors.
type form struct {
	url.Values
	err error
}

// maxSeconds bounds times and durations, so that they fit a time.Duration.
const maxSeconds = math.MaxInt64 / 1e9

func (f *form) refuse(name, problem string) {
	if f.err == nil {
		f.err = invalid("parameter %q: %s", name, problem)
	}
}

func (f *form) require(names ...string) {
	for _, name := range names {
		if f.Get(name) == "" {
			f.refuse(name, "it is missing")
		}
	}
}

// time reads Unix seconds or RFC 3339. It returns zero if the parameter is absent.
func (f *form) time(name string) time.Time {
	text := f.Get(name)
	// Clients send these for "all time".
	if text == "" || text == "-292273086-05-16T16:47:06Z" || text == "292277025-08-18T07:12:54.999999999Z" {
		return time.Time{}
	}
	if s, err := strconv.ParseFloat(text, 64); err == nil && !math.IsNaN(s) {
		return time.UnixMilli(int64(math.Round(max(-maxSeconds, min(s, maxSeconds)) * 1000)))
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		f.refuse(name, strconv.Quote(text)+" is neither Unix seconds nor RFC 3339")
	}
	return t
}

// duration reads seconds or a duration such as 5m. It returns zero if the parameter is absent.
func (f *form) duration(name string) time.Duration {
	text := f.Get(name)
	if text == "" {
		return 0
	}
	if s, err := strconv.ParseFloat(text, 64); err == nil && s >= 1e-9 && s < maxSeconds {
		return time.Duration(s * float64(time.Second))
	}
	d, err := ParseDuration(text)
	if err != nil {
		f.refuse(name, err.Error())
	}
	return d
}

// limit reads how many results are wanted.
func (f *form) limit() int {
	text := f.Get("limit")
	if text == "" || text == "0" {
		return math.MaxInt
	}
	n, err := strconv.Atoi(text)
	if err != nil || n <= 0 {
		f.refuse("limit", strconv.Quote(text)+" is not a number of results")
	}
	return n
}

func truncate[T any](all []T, limit int, warnings []string) ([]T, []string) {
	if len(all) > limit {
		return all[:limit], append(warnings, "results truncated due to limit")
	}
	return all, warnings
}

func allWarnings(missing, warnings []string) []string {
	if len(missing) == 0 {
		return warnings
	}
	return append([]string{missingText(missing)}, warnings...)
}

type queryData struct {
	Type   string          `json:"resultType"`
	Result json.RawMessage `json:"result"`
}

func (s *Service) serveQuery(r *http.Request) (queryData, []string, error) {
	f := &form{Values: r.Form}
	return s.evaluate(r.Context(), f, Query{Expr: f.Get("query"), End: f.time("time")})
}

func (s *Service) serveQueryRange(r *http.Request) (queryData, []string, error) {
	f := &form{Values: r.Form}
	f.require("start", "end", "step")
	q := Query{Expr: f.Get("query"), Start: f.time("start"), End: f.time("end"), Step: f.duration("step")}
	if q.Start.IsZero() {
		f.refuse("start", "it is too early")
	}
	return s.evaluate(r.Context(), f, q)
}

func (s *Service) evaluate(ctx context.Context, f *form, q Query) (queryData, []string, error) {
	timeout, limit := f.duration("timeout"), f.limit()
	if f.Get("lookback_delta") != "0" {
		q.Lookback = f.duration("lookback_delta")
	}
	if f.err != nil {
		return queryData{}, nil, f.err
	}
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	result, err := s.Query(ctx, q)
	if err != nil {
		return queryData{}, nil, err
	}
	result.Series, result.Warnings = truncate(result.Series, limit, result.Warnings)
	return queryData{result.Type, resultJSON(result)}, allWarnings(result.Missing, result.Warnings), nil
}

func resultJSON(result Result) []byte {
	switch result.Type {
	case "scalar":
		return appendPoint(nil, result.Series[0].Points[0])
	case "string":
		text, _ := json.Marshal(result.Text)
		return slices.Concat(appendTime([]byte{'['}, result.Series[0].Points[0]), []byte{','}, text, []byte{']'})
	}
	b := []byte{'['}
	for i, series := range result.Series {
		if i > 0 {
			b = append(b, ',')
		}
		metric, _ := json.Marshal(series.Labels)
		b = append(append(b, `{"metric":`...), metric...)
		if result.Type == "vector" {
			b = append(appendPoint(append(b, `,"value":`...), series.Points[0]), '}')
			continue
		}
		b = append(b, `,"values":[`...)
		for j, p := range series.Points {
			if j > 0 {
				b = append(b, ',')
			}
			b = appendPoint(b, p)
		}
		b = append(b, "]}"...)
	}
	return append(b, ']')
}

func appendTime(b []byte, p Point) []byte {
	return strconv.AppendFloat(b, float64(p.Millis)/1000, 'f', -1, 64)
}

func appendPoint(b []byte, p Point) []byte {
	b = append(appendTime(append(b, '['), p), `,"`...)
	return append(append(b, FormatValue(p.Value)...), `"]`...)
}

// FormatValue writes a value as Prometheus' API does: in full, unless it is very large or very small.
func FormatValue(v float64) string {
	if abs := math.Abs(v); abs != 0 && (abs < 1e-6 || abs >= 1e21) {
		return strconv.FormatFloat(v, 'e', -1, 64)
	}
	return strconv.FormatFloat(v, 'f', -1, 64)
}

// match finds the series that a request's match[], start and end select, in order. Without match[] it finds all that
// have the label.
func (s *Service) match(ctx context.Context, f *form, label string) ([]labels.Labels, []string, error) {
	sel := history.Selection{Min: math.MinInt64, Max: math.MaxInt64, LabelsOnly: true}
	if start := f.time("start"); !start.IsZero() {
		sel.Min = start.UnixMilli()
	}
	if end := f.time("end"); !end.IsZero() {
		sel.Max = end.UnixMilli()
	}
	texts := f.Values["match[]"]
	if len(texts) > maxSelectors || slices.ContainsFunc(texts, func(t string) bool { return len(t) > MaxQueryBytes }) {
		return nil, nil, invalid("match[] exceeds the limit of %d selectors of %d bytes", maxSelectors, MaxQueryBytes)
	}
	var regexps patterns
	for _, text := range texts {
		if err := regexps.addMatchers(text); err != nil {
			return nil, nil, err
		}
	}
	selectors, err := newParser().ParseMetricSelectors(texts)
	if err != nil {
		f.refuse("match[]", err.Error())
	}
	if f.err != nil {
		return nil, nil, f.err
	}
	if len(selectors) == 0 {
		selectors = [][]*labels.Matcher{{labels.MustNewMatcher(labels.MatchNotEqual, label, "")}}
	}
	var found []labels.Labels
	var warnings []string
	err = s.withSelector(ctx, func(ctx context.Context, samples *selector) error {
		for _, sel.Matchers = range selectors {
			series, err := samples.fetch(ctx, sel)
			if err != nil {
				return err
			}
			for _, one := range series {
				found = append(found, one.Labels)
			}
		}
		warnings = allWarnings(samples.missingNames(), samples.warnings)
		return nil
	})
	slices.SortFunc(found, labels.Compare)
	return slices.CompactFunc(found, labels.Equal), warnings, err
}

func (s *Service) serveSeries(r *http.Request) ([]labels.Labels, []string, error) {
	f := &form{Values: r.Form}
	f.require("match[]")
	limit := f.limit()
	found, warnings, err := s.match(r.Context(), f, model.MetricNameLabel)
	if err != nil {
		return nil, nil, err
	}
	found, warnings = truncate(append([]labels.Labels{}, found...), limit, warnings)
	return found, warnings, nil
}

func (s *Service) serveLabels(r *http.Request) ([]string, []string, error) {
	return s.distinct(r, model.MetricNameLabel, func(l labels.Label) string { return l.Name })
}

func (s *Service) serveLabelValues(r *http.Request) ([]string, []string, error) {
	name := r.PathValue("name")
	return s.distinct(r, name, func(l labels.Label) string {
		if l.Name == name {
			return l.Value
		}
		return ""
	})
}

// distinct returns in order what pick makes of the labels of the matching series.
func (s *Service) distinct(r *http.Request, label string, pick func(labels.Label) string) ([]string, []string, error) {
	f := &form{Values: r.Form}
	limit := f.limit()
	found, warnings, err := s.match(r.Context(), f, label)
	if err != nil {
		return nil, nil, err
	}
	picked := map[string]bool{}
	for _, series := range found {
		series.Range(func(l labels.Label) { picked[pick(l)] = true })
	}
	delete(picked, "")
	all, warnings := truncate(append([]string{}, slices.Sorted(maps.Keys(picked))...), limit, warnings)
	return all, warnings, nil
}
