package alerting

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/history"
	"missingos/srv/metrics/internal/rules"
)

// A Session evaluates the expressions of one owner in one round, one at a time.
type Session interface {
	// Query evaluates as the principal of ctx. partial says that a node did not answer.
	Query(ctx context.Context, expr string, at time.Time) (_ promql.Vector, partial bool, _ error)
	// Add shows samples of this round to the queries that follow.
	Add(samples ...history.Sample)
}

const (
	// failingRule stands for the rule of the alert that says that a file's rules fail.
	failingRule = "failing"
	// settleRounds is for how many rounds after a partial answer nothing ends. A node that has just come back answers
	// before it has all its samples again.
	settleRounds = 2
)

// A runningFile is a rule file on the evaluator.
type runningFile struct {
	*dcpb.AlertingFile
	rules   []*runningRule
	invalid error // why it cannot be parsed
}

type runningRule struct {
	*rules.Rule
	evaluated    time.Time
	err          error
	lacks        bool            // its last answer was partial, or built on one that was
	partialUntil time.Time       // an answer until then counts as partial
	series       []labels.Labels // of its last results
}

// rounds is what the evaluator remembers of its rules. Only the state of alerts outlives it.
type rounds struct {
	s         *Service
	users     *semaphore.Weighted
	files     []*runningFile
	overLimit []Owner
	// settled is the first round in which alerts may end. The previous evaluator's answers may have been partial.
	settled time.Time
}

// evaluateRules makes a round for each interval, at a time when all nodes have stored their samples of it.
func (s *Service) evaluateRules(ctx context.Context) {
	interval := s.cfg.Interval
	delay := min(interval*6/10, 6*time.Second)
	r := &rounds{s: s, users: semaphore.NewWeighted(MaxUserRules), settled: s.env.Now().Add(settleRounds * interval)}
	for {
		now := s.env.Now()
		at := now.Add(-delay).Truncate(interval).Add(interval)
		if !retry.Sleep(ctx, at.Add(delay+interval/100).Sub(now)) {
			return
		}
		s.mu.Lock()
		config, evaluating := s.config, s.stepDown != nil
		s.mu.Unlock()
		var results []Recorded
		if evaluating {
			r.load(config)
			results = r.round(ctx, at)
		} else {
			r.files, r.settled = nil, at.Add((settleRounds+1)*interval)
		}
		if ctx.Err() == nil {
			r.overLimit = s.cfg.Record(at, results)
		}
	}
}

// load parses the files that are new, and ends the alerts whose rules are gone.
func (r *rounds) load(config *dcpb.AlertingConfig) {
	type ruleID struct {
		file, rule string
		owner      Owner
	}
	old := map[string]*runningFile{}
	for _, f := range r.files {
		old[f.Name] = f
	}
	r.files = nil
	exists := map[ruleID]bool{}
	for _, stored := range config.Rules {
		if strings.HasPrefix(stored.Name, ".") { // a temporary file of rsync or an editor
			continue
		}
		f := old[stored.Name]
		if f == nil || f.ChangedMs != stored.ChangedMs {
			f = r.parse(stored)
		}
		r.files = append(r.files, f)
		exists[ruleID{f.Name, failingRule, ownerOf(stored)}] = true
		for _, rule := range f.rules {
			exists[ruleID{f.Name, rule.Key, ownerOf(stored)}] = true
		}
	}
	receivers := r.s.receivers()
	r.s.edit(func(l *ledger) {
		l.endIf(func(a *dcpb.AlertingAlert) bool {
			return a.File != "" && !exists[ruleID{a.File, a.Rule, Owner{a.Owner, a.Admin}}]
		}, receivers)
	})
}

func (r *rounds) parse(stored *dcpb.AlertingFile) *runningFile {
	parsed, err := r.s.parseRules(stored.Text, stored.Admin)
	f := &runningFile{AlertingFile: stored, invalid: err}
	for _, rule := range parsed {
		f.rules = append(f.rules, &runningRule{Rule: rule})
	}
	return f
}

// round evaluates the files of each owner in order, and the owners at once.
func (r *rounds) round(ctx context.Context, at time.Time) (results []Recorded) {
	ctx, cancel := context.WithTimeout(ctx, RoundTimeout)
	defer cancel()
	byOwner, doubtful := map[Owner][]*runningFile{}, []string(nil)
	for _, f := range r.files {
		byOwner[ownerOf(f.AlertingFile)] = append(byOwner[ownerOf(f.AlertingFile)], f)
		for _, rule := range f.rules {
			if rule.Record != "" && rule.doubtful() {
				doubtful = append(doubtful, rule.Record)
			}
		}
	}
	var turns []*turn
	var owners sync.WaitGroup
	for owner, files := range byOwner {
		t := &turn{
			rounds: r, owner: owner, at: at, session: r.s.cfg.Session(at), doubtful: slices.Clone(doubtful),
			receivers: r.s.receivers(),
		}
		turns = append(turns, t)
		owners.Go(func() {
			for _, f := range files {
				t.file(dc.WithPrincipal(ctx, t.principal()), f)
			}
		})
	}
	owners.Wait()
	for _, t := range turns {
		results = append(results, Recorded{t.owner, t.samples})
	}
	return results
}

// doubtful tells whether the rule's last results may lack some.
func (r *runningRule) doubtful() bool { return r.err != nil || r.lacks }

// A turn is the work of one owner in one round.
type turn struct {
	*rounds
	owner     Owner
	at        time.Time
	session   Session
	receivers []receiver
	doubtful  []string // the names of recorded series that may lack some
	samples   []history.Sample
}

// principal is the owner as if logged in, so the present policy decides what the queries see.
func (t *turn) principal() dc.Principal {
	const anyLogin = 1
	uid := t.owner.UID
	return dc.Principal{
		UID: uid, Node: t.s.env.Node, Command: "rules", Via: &dc.Delegation{Subject: uid, Login: anyLogin},
	}
}

// refusal says why a file may not be evaluated. Asking first keeps each round's refusals out of the audit.
func (t *turn) refusal(f *runningFile) error {
	current := t.s.env.Auth.Rules()
	if why := current.Voids(policy.Submission{Subject: f.Owner, UID: f.Owner, Serial: f.Withdrawal}); why != "" {
		return errors.New(why)
	}
	if d := current.DecideUser(f.Owner, dc.VerbRead, queryPath); !d.Allow {
		return fmt.Errorf("its owner may not read /dc/%s: %s", queryPath, d.Why)
	}
	return f.invalid
}

// file evaluates the rules of a file that are due, and raises one alert if some fail.
func (t *turn) file(ctx context.Context, f *runningFile) {
	problem := t.refusal(f)
	if problem == nil {
		for _, rule := range f.rules {
			if t.rule(ctx, f, rule); rule.err != nil && problem == nil {
				problem = fmt.Errorf("line %d: %s: %w", rule.Line, rule.Name(), rule.err)
			}
		}
	}
	if problem == nil && slices.Contains(t.overLimit, t.owner) {
		problem = errors.New("the rules of its owner record more series than a node keeps")
	}
	failing := finding{
		file: f.Name, rule: failingRule, owner: t.owner, at: t.at, hold: t.s.cfg.Interval,
		unknown: func(*dcpb.AlertingAlert) bool { return false },
	}
	if problem != nil {
		failing.found = []*dcpb.AlertingAlert{{
			Labels: map[string]string{model.AlertNameLabel: "rule-failing", "severity": "warning", "subject": f.Name},
			Annotations: map[string]string{
				"summary": strings.ToValidUTF8(fmt.Sprintf("%.1000s", problem), "?"),
				"action":  "correct or remove /dc/" + rulesPath + "/" + f.Name,
			},
		}}
	}
	if !errors.Is(ctx.Err(), context.Canceled) {
		t.s.edit(func(l *ledger) { l.apply(failing, t.receivers) })
	}
}

// rule evaluates a rule if it is due. Otherwise, or if it fails, its series go on without a sample.
func (t *turn) rule(ctx context.Context, f *runningFile, r *runningRule) {
	if every := r.Interval.Milliseconds(); every == 0 || t.at.UnixMilli()/every != r.evaluated.UnixMilli()/every {
		var samples []history.Sample
		samples, r.err = t.evaluate(ctx, f, r)
		if r.evaluated = t.at; r.Record != "" && r.doubtful() {
			t.doubtful = append(t.doubtful, r.Record)
		}
		if r.err == nil {
			t.record(r, samples)
			return
		}
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			r.err = fmt.Errorf("the rules of its owner exceed the limit of %s for a round", RoundTimeout)
		}
	}
	for _, series := range r.series {
		t.samples = append(t.samples, history.Sample{Labels: series, Value: history.NoSample()})
	}
}

// record keeps the samples of a rule, and shows them to the rules that follow.
func (t *turn) record(r *runningRule, samples []history.Sample) {
	for _, series := range r.series { // a value wins over the marker
		t.session.Add(history.Sample{Labels: series, Value: math.Float64frombits(value.StaleNaN)})
	}
	t.session.Add(samples...)
	t.samples, r.series = append(t.samples, samples...), nil
	for _, s := range samples {
		r.series = append(r.series, s.Labels)
	}
}

func (t *turn) evaluate(ctx context.Context, f *runningFile, r *runningRule) (samples []history.Sample, _ error) {
	if !t.owner.Admin {
		if err := t.users.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer t.users.Release(1)
	}
	limit := max(MaxRoundSamples-len(t.samples), 0)
	if r.Alert != "" {
		t.s.edit(func(l *ledger) { limit = l.room(f.Name, r.Key, t.owner) })
	}
	r.lacks = r.BuildsOn(t.doubtful)
	results, err := r.Evaluate(ctx, t.at, func(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
		vector, partial, err := t.session.Query(ctx, expr, at)
		r.lacks = r.lacks || partial
		return vector, err
	}, limit)
	if r.lacks {
		r.partialUntil = t.at.Add((settleRounds + 1) * t.s.cfg.Interval)
	}
	if err != nil {
		return nil, err
	}
	if r.Alert != "" {
		return t.alert(f, r, results), nil
	}
	for _, result := range results {
		samples = append(samples, history.Sample{Labels: result.Labels, Value: result.Value})
	}
	return samples, nil
}

// alert applies the results of an alerting rule, and returns the series that tell its state.
func (t *turn) alert(f *runningFile, r *runningRule, results []rules.Result) (samples []history.Sample) {
	found := finding{
		file: f.Name, rule: r.Key, owner: t.owner, at: t.at, hold: r.For, keepFiringFor: r.KeepFiringFor,
		unknown: func(*dcpb.AlertingAlert) bool { return t.at.Before(r.partialUntil) || t.at.Before(t.settled) },
	}
	for _, result := range results {
		found.found = append(found.found,
			&dcpb.AlertingAlert{Labels: result.Labels.Map(), Annotations: result.Annotations})
	}
	t.s.edit(func(l *ledger) {
		for _, a := range l.apply(found, t.receivers) {
			state, b := "pending", labels.NewBuilder(labels.FromMap(outerLabels(a)))
			if isFiring(a) {
				state = "firing"
			}
			since := b.Set(model.MetricNameLabel, rules.ForStateSeries).Labels()
			active := b.Set(model.MetricNameLabel, rules.AlertsSeries).Set("alertstate", state).Labels()
			samples = append(samples, history.Sample{Labels: active, Value: 1},
				history.Sample{Labels: since, Value: float64(a.ActiveMs / 1000)})
		}
	})
	return samples
}
