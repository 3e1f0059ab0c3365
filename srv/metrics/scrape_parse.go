package metrics

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
)

// parsePage reads a task's answer with the parsers of the Prometheus server. It returns the families in order.
func parsePage(text []byte) (families []*dto.MetricFamily, err error) {
	defer func() {
		if p := recover(); p != nil { // a task must not be able to end the daemon
			err = fmt.Errorf("the answer cannot be parsed: %v", p)
		}
	}()
	text = bytes.ReplaceAll(bytes.TrimPrefix(text, []byte("\ufeff")), []byte("\r\n"), []byte("\n"))
	if bytes.HasSuffix(bytes.TrimSpace(text), []byte("# EOF")) { // some exporters send OpenMetrics unasked
		if families, err = readPage(textparse.NewOpenMetricsParser(text, labels.NewSymbolTable())); err == nil {
			return families, nil
		}
	}
	if families, err = readPage(textparse.NewPromParser(text, labels.NewSymbolTable(), false)); err == nil {
		return families, nil
	}
	// Release 0.12 used this parser, which takes a few pages that the server refuses, such as "# TYPE a GAUGE".
	parser := expfmt.NewTextParser(model.LegacyValidation)
	byName, refused := parser.TextToMetricFamilies(bytes.NewReader(text))
	if refused != nil {
		return nil, err
	}
	set := familySet{}
	for _, f := range byName {
		set.add(f)
	}
	return set.sorted(), nil
}

// A page groups samples into families. It is read whole first, since a TYPE line may follow its samples.
type page struct {
	types    map[string]model.MetricType
	help     map[string]string
	families familySet
	compound map[seriesKey]*dto.Metric // histograms and summaries
	seen     map[seriesKey]bool        // their samples
}

type seriesKey struct{ name, labels string }

func readPage(parser textparse.Parser) ([]*dto.MetricFamily, error) {
	p := &page{
		types: map[string]model.MetricType{}, help: map[string]string{}, families: familySet{},
		compound: map[seriesKey]*dto.Metric{}, seen: map[seriesKey]bool{},
	}
	var series []labels.Labels
	var values []float64
	for {
		switch entry, err := parser.Next(); {
		case err == io.EOF:
			for i, l := range series {
				p.add(l, values[i])
			}
			return p.families.sorted(), nil
		case err != nil:
			return nil, err
		case entry == textparse.EntryType:
			name, kind := parser.Type()
			p.types[string(name)] = kind
		case entry == textparse.EntryHelp:
			name, help := parser.Help()
			p.help[string(name)] = string(help)
		case entry == textparse.EntrySeries:
			var l labels.Labels
			parser.Labels(&l)
			_, _, value := parser.Series()
			series, values = append(series, l), append(values, value)
		}
	}
}

func (p *page) add(l labels.Labels, value float64) {
	name := strings.TrimLeft(l.Get(model.MetricNameLabel), " \t") // the parser counts an indentation as part of it
	if p.addToCompound(name, l, value) {
		return
	}
	m, kind, described := &dto.Metric{Label: labelPairs(l, "")}, dto.MetricType_UNTYPED, name
	if base, ok := strings.CutSuffix(name, "_total"); ok && p.types[name] == "" && p.help[name] == "" &&
		p.types[base] == model.MetricTypeCounter {
		described = base // as in OpenMetrics
	}
	switch p.types[described] {
	case model.MetricTypeCounter:
		kind, m.Counter = dto.MetricType_COUNTER, &dto.Counter{Value: &value}
	case model.MetricTypeGauge:
		kind, m.Gauge = dto.MetricType_GAUGE, &dto.Gauge{Value: &value}
	default:
		m.Untyped = &dto.Untyped{Value: &value}
	}
	p.addMetric(name, described, kind, m)
}

func (p *page) addMetric(name, described string, kind dto.MetricType, m *dto.Metric) {
	p.families.add(&dto.MetricFamily{Name: &name, Help: new(p.help[described]), Type: &kind, Metric: []*dto.Metric{m}})
}

// addToCompound adds a sample that is part of a histogram or a summary, and tells whether it was one.
func (p *page) addToCompound(name string, l labels.Labels, value float64) bool {
	base, part := name, ""
	if at := strings.LastIndexByte(name, '_'); at >= 0 && p.types[name] == "" {
		base, part = name[:at], name[at+1:]
	}
	kind, boundLabel := p.types[base], ""
	switch {
	case kind == model.MetricTypeHistogram && part == "bucket":
		boundLabel = model.BucketLabel
	case kind == model.MetricTypeSummary && part == "":
		boundLabel = model.QuantileLabel
	case kind != model.MetricTypeHistogram && kind != model.MetricTypeSummary, part != "sum" && part != "count":
		return false
	}
	bound, err := strconv.ParseFloat(l.Get(boundLabel), 64)
	if boundLabel != "" && err != nil {
		return false
	}
	others := labels.NewBuilder(l).Del(model.MetricNameLabel, boundLabel).Labels().String()
	sample := seriesKey{name, fmt.Sprint(others, bound)}
	if p.seen[sample] {
		return true // the first one counts
	}
	p.seen[sample] = true
	m := p.compound[seriesKey{base, others}]
	if m == nil {
		m = &dto.Metric{Label: labelPairs(l, boundLabel)}
		if p.compound[seriesKey{base, others}] = m; kind == model.MetricTypeHistogram {
			m.Histogram = &dto.Histogram{}
			p.addMetric(base, base, dto.MetricType_HISTOGRAM, m)
		} else {
			m.Summary = &dto.Summary{}
			p.addMetric(base, base, dto.MetricType_SUMMARY, m)
		}
	}
	setPart(m, part, bound, value)
	return true
}

func setPart(m *dto.Metric, part string, bound, value float64) {
	h, s := m.Histogram, m.Summary
	whole, fractional := countOf(value)
	switch {
	case part == "bucket":
		h.Bucket = append(h.Bucket,
			&dto.Bucket{UpperBound: &bound, CumulativeCount: whole, CumulativeCountFloat: fractional})
	case part == "":
		s.Quantile = append(s.Quantile, &dto.Quantile{Quantile: &bound, Value: &value})
	case part == "sum" && h != nil:
		h.SampleSum = &value
	case part == "sum":
		s.SampleSum = &value
	case h != nil:
		h.SampleCount, h.SampleCountFloat = whole, fractional
	default:
		s.SampleCount = new(uint64(value))
	}
}

// countOf returns a count in the one of its two forms that holds it.
func countOf(value float64) (whole *uint64, fractional *float64) {
	if value >= 0 && value < math.MaxInt64 && value == math.Trunc(value) {
		return new(uint64(value)), nil
	}
	return nil, &value
}

// labelPairs returns the labels without the name, and without one more.
func labelPairs(l labels.Labels, without string) (pairs []*dto.LabelPair) {
	l.Range(func(label labels.Label) {
		if label.Name != model.MetricNameLabel && (label.Name != without || without == "") {
			pairs = append(pairs, &dto.LabelPair{Name: &label.Name, Value: &label.Value})
		}
	})
	return pairs
}
