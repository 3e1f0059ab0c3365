package metrics

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
)

const (
	defaultSteps = 250
	maxWarnings  = 10
	// smallResult is the size up to which Hold does not count, so that results nobody reads stop no small query.
	smallResult = 256 << 10
)

func newParser() parser.Parser { return parser.NewParser(parser.Options{}) }

func newEngine(interval time.Duration) *promql.Engine {
	return promql.NewEngine(promql.EngineOpts{
		Timeout:    2 * QueryTimeout, // withSelector ends a query first
		MaxSamples: MaxQuerySamples, EnableAtModifier: true, EnableNegativeOffset: true,
		NoStepSubqueryIntervalFn: func(int64) int64 { return interval.Milliseconds() }, Parser: newParser(),
	})
}

func invalid(format string, args ...any) error {
	return dc.Errorf(dc.Invalid, "query", "", format, args...)
}

// Now is the cluster's time, which samples are stamped with.
func (s *Service) Now() time.Time { return s.env.Now() }

// Check returns the error that [Service.Query] would refuse q with before it reads any sample.
func (s *Service) Check(q Query) error {
	_, err := prepare(q, s.env.Now(), s.cfg.Interval)
	return err
}

// prepare fills in the defaults of a query and checks it against the limits.
func prepare(q Query, now time.Time, interval time.Duration) (_ *plan, err error) {
	if q.End.IsZero() {
		q.End = now
	}
	in := scope{steps: 1, copies: 1}
	if !q.Start.IsZero() {
		span := q.End.Sub(q.Start)
		if span < 0 {
			return nil, invalid("the end is before the start")
		}
		if q.Step == 0 {
			q.Step = max(span/defaultSteps/interval, 1) * interval
		}
		if q.Step < time.Millisecond {
			return nil, invalid("the step must be at least 1ms")
		}
		in.millis = float64(q.End.UnixMilli() - q.Start.UnixMilli()) // span ends at 292 years
		steps := stepsIn(in.millis, q.Step)
		if in.steps = steps + 1; steps > MaxQuerySteps {
			return nil, invalid("%.0f steps exceed the limit of %d: use a longer step", steps, MaxQuerySteps)
		}
	}
	if len(q.Expr) > MaxQueryBytes {
		return nil, invalid("the expression exceeds the limit of %d bytes", MaxQueryBytes)
	}
	p := &plan{Query: q, scope: in, interval: interval}
	if err := p.matchers.addMatchers(q.Expr); err != nil {
		return nil, err
	}
	if p.expr, err = newParser().ParseExpr(q.Expr); err != nil {
		return nil, invalid("%w", err)
	}
	if t := p.expr.Type(); !q.Start.IsZero() && t != parser.ValueTypeVector && t != parser.ValueTypeScalar {
		return nil, invalid("1:1: a query over a range needs an instant vector or a scalar, not a %s",
			parser.DocumentedType(t))
	}
	p.selectors = len(parser.ExtractSelectors(p.expr))
	_, err = p.memory(nil)
	return p, err
}

// An admission lets the engine evaluate a query once its memory is known, and free. The engine calls Select for all
// selectors before it evaluates anything.
type admission struct {
	plan     *plan
	memory   *semaphore.Weighted
	stop     context.CancelFunc // ends the query
	selected []shape
	held     int64
	err      error
}

// advance waits for the query's memory if all selectors have their series.
func (a *admission) advance(ctx context.Context) {
	if len(a.selected) != a.plan.selectors {
		return
	}
	bytes, err := a.plan.memory(a.selected)
	if e, ok := errors.AsType[*dc.Error](err); ok { // the plan has passed, so it is the number of series
		err = dc.Errorf(dc.TooLarge, "", "", "%w", e.Err)
	}
	if err == nil {
		err = a.memory.Acquire(ctx, bytes)
	}
	if err != nil {
		a.fail(err)
		return
	}
	a.held = bytes
}

func (a *admission) fail(err error) {
	if a.err == nil {
		a.err = err
	}
	a.stop()
}

// Query implements [Reader].
func (s *Service) Query(ctx context.Context, q Query) (Result, error) {
	return s.query(ctx, q, func(*selector) {})
}

// query lets configure change the selector before it is used.
func (s *Service) query(ctx context.Context, q Query, configure func(*selector)) (Result, error) {
	p, err := prepare(q, s.env.Now(), s.cfg.Interval)
	if err != nil {
		return Result{}, err
	}
	q = p.Query
	var result Result
	err = s.withSelector(ctx, func(ctx context.Context, samples *selector) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		admitted := &admission{plan: p, memory: s.memory, stop: stop}
		defer func() { s.memory.Release(admitted.held) }()
		configure(samples)
		samples.admission = admitted
		admitted.advance(ctx)
		var query promql.Query
		opts := promql.NewPrometheusQueryOpts(false, q.Lookback, nil)
		if q.Start.IsZero() {
			query, err = s.engine.NewInstantQuery(ctx, samples, opts, q.Expr, q.End)
		} else {
			query, err = s.engine.NewRangeQuery(ctx, samples, opts, q.Expr, q.Start, q.End, q.Step)
		}
		if err != nil {
			return invalid("%w", err)
		}
		defer query.Close()
		answer := query.Exec(ctx)
		if admitted.err != nil {
			return engineError(admitted.err)
		}
		if answer.Err != nil {
			return engineError(answer.Err)
		}
		if result = resultOf(answer.Value); result.Bytes() > MaxResultBytes {
			result = Result{}
			return dc.Errorf(dc.TooLarge, "query", "", "the result exceeds the limit of %d MiB", MaxResultBytes>>20)
		}
		warnings, _ := answer.Warnings.AsStrings(q.Expr, maxWarnings, maxWarnings)
		slices.Sort(warnings)
		result.Missing, result.Warnings = samples.missingNames(), append(samples.warnings, warnings...)
		return nil
	})
	return result, err
}

// withSelector runs one query within the limits of time and concurrency.
func (s *Service) withSelector(ctx context.Context, query func(context.Context, *selector) error) (err error) {
	defer func() {
		if p := recover(); p != nil { // the engine guards only its evaluation, and a query must not end the daemon
			err = dc.Errorf(dc.Internal, "query", "", "%v", p)
		}
	}()
	viewer, err := s.admit(ctx, queryFile)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	release, err := acquire(limited, s.queries)
	if err == nil {
		defer release()
		err = query(limited, s.newSelector(viewer))
	}
	switch {
	case err == nil || limited.Err() == nil:
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return dc.Errorf(dc.Unavailable, "query", "", "there is no result within the limit of %s", QueryTimeout)
}

// errEvaluation marks a query that is well-formed but cannot be evaluated.
var errEvaluation = errors.New("cannot evaluate")

func engineError(err error) error {
	if _, ok := errors.AsType[promql.ErrTooManySamples](err); ok {
		return dc.Errorf(dc.TooLarge, "query", "",
			"it needs more than %d samples at once: use a longer step or more label matchers", MaxQuerySamples)
	}
	if e, ok := errors.AsType[*dc.Error](err); ok {
		return dc.Wrap(e, "query", "")
	}
	return invalid("%w: %w", errEvaluation, err)
}

// Bytes is about how much memory the result takes. Labels count four times, since they grow when they are escaped.
func (r Result) Bytes() int {
	bytes := len(r.Text)
	for _, series := range r.Series {
		bytes += seriesBytes + pointBytes*len(series.Points)
		for name, value := range series.Labels {
			bytes += 4 * (len(name) + len(value))
		}
	}
	return bytes
}

// Hold counts the bytes of a result until release is called. Call it before waiting for a reader, who may never read.
func (s *Service) Hold(bytes int) (release func(), err error) {
	if bytes <= smallResult {
		return func() {}, nil
	}
	if !s.unread.TryAcquire(int64(bytes)) {
		return nil, dc.Errorf(dc.TooLarge, "query", "",
			"this result and those that are not read yet exceed the limit of %d MiB", MaxResultBytes>>20)
	}
	return func() { s.unread.Release(int64(bytes)) }, nil
}

// resultOf copies the engine's value, whose memory is reused.
func resultOf(value parser.Value) Result {
	result := Result{Type: string(value.Type())}
	add := func(l labels.Labels, points ...Point) {
		result.Series = append(result.Series, Series{Labels: l.Map(), Points: points})
	}
	switch v := value.(type) {
	case promql.Scalar:
		add(labels.EmptyLabels(), Point{v.T, v.V})
	case promql.String:
		add(labels.EmptyLabels(), Point{Millis: v.T})
		result.Text = v.V
	case promql.Vector:
		for _, s := range v {
			add(s.Metric, Point{s.T, s.F})
		}
	case promql.Matrix:
		for _, s := range v {
			points := make([]Point, len(s.Floats))
			for i, p := range s.Floats {
				points[i] = Point{p.T, p.F}
			}
			add(s.Metric, points...)
		}
	}
	return result
}
