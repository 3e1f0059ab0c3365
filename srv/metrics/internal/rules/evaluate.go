package rules

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
)

// Limits of one result of a rule.
const (
	MaxLabelBytes      = 2 << 10
	MaxAnnotationBytes = 6 << 10
)

// A Query evaluates an expression at one time. A scalar is one sample without labels.
type Query func(ctx context.Context, expr string, at time.Time) (promql.Vector, error)

// A Result is a sample that a rule records, or an alert whose cause is there.
type Result struct {
	Labels      labels.Labels
	Value       float64
	Annotations map[string]string
}

// Evaluate returns the results of the rule at a time. More than limit, or than the limit of its group, is an error.
func (r *Rule) Evaluate(ctx context.Context, at time.Time, query Query, limit int) ([]Result, error) {
	vector, err := query(ctx, r.Expr, at.Add(-r.Offset))
	if err != nil {
		return nil, err
	}
	if r.limit > 0 {
		limit = min(limit, r.limit)
	}
	if len(vector) > limit {
		return nil, fmt.Errorf("its %d results exceed the limit of %d", len(vector), limit)
	}
	results, seen := make([]Result, 0, len(vector)), map[string]bool{}
	for _, sample := range vector {
		result, err := r.result(ctx, sample, at, query)
		if err != nil {
			return nil, err
		}
		key := string(result.Labels.Bytes(nil))
		if seen[key] {
			return nil, errors.New("two of its results have the same labels")
		}
		seen[key], results = true, append(results, result)
	}
	return results, ctx.Err() // a template that was interrupted has given other labels
}

func (r *Rule) result(ctx context.Context, of promql.Sample, at time.Time, query Query) (Result, error) {
	b := labels.NewBuilder(of.Metric).Set(model.MetricNameLabel, r.Record)
	labelsLeft, annotationsLeft := MaxLabelBytes, MaxAnnotationBytes
	for name, value := range r.labels {
		if r.Alert != "" {
			value = r.expand(ctx, value, of, at, query)
		}
		if labelsLeft -= len(value); labelsLeft < 0 {
			break
		}
		b.Set(name, value)
	}
	if r.Alert != "" {
		b.Set(model.AlertNameLabel, r.Alert)
	}
	if labelsLeft < 0 || b.Labels().ByteSize() > MaxLabelBytes {
		return Result{}, fmt.Errorf("the labels of a result exceed the limit of %d bytes", MaxLabelBytes)
	}
	result := Result{Labels: b.Labels(), Value: of.F, Annotations: make(map[string]string, len(r.annotations))}
	if !result.Labels.IsValid(model.UTF8Validation) {
		return Result{}, errors.New("the labels of a result are not UTF-8")
	}
	for name, text := range r.annotations {
		result.Annotations[name] = r.expand(ctx, text, of, at, query)
		if annotationsLeft -= len(name) + len(result.Annotations[name]); annotationsLeft < 0 {
			return Result{}, fmt.Errorf("the annotations of an alert exceed the limit of %d bytes", MaxAnnotationBytes)
		}
	}
	return result, nil
}
