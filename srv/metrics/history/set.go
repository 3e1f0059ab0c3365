package history

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"missingos/srv/dc"
)

// stale is the value that says that a series has ended.
var stale = math.Float64frombits(value.StaleNaN)

// noSampleBits is a NaN that no computation gives, and that is not the marker of staleness.
const noSampleBits = value.StaleNaN + 2

// NoSample is the value of a series that goes on in a round, but has no sample at that time.
func NoSample() float64 { return math.Float64frombits(noSampleBits) }

// seriesOverhead is about what a series takes in a [Set] besides its labels and chunks, in bytes.
const seriesOverhead = 128

// A Selection says which samples are wanted. Times are Unix milliseconds, and both ends are included.
type Selection struct {
	Matchers   []*labels.Matcher
	Min, Max   int64
	LabelsOnly bool // only which series have samples
}

func (s Selection) overlaps(first, last int64) bool { return first <= s.Max && last >= s.Min }
func (s Selection) covers(first, last int64) bool   { return first >= s.Min && last <= s.Max }

func (s Selection) matches(l labels.Labels) bool {
	for _, m := range s.Matchers {
		if !m.Matches(l.Get(m.Name)) {
			return false
		}
	}
	return true
}

// matchesName tells whether a series of that metric can match.
func (s Selection) matchesName(name string) bool {
	for _, m := range s.Matchers {
		if m.Name == model.MetricNameLabel && !m.Matches(name) {
			return false
		}
	}
	return true
}

// A Point is a value at a time in Unix milliseconds.
type Point struct {
	T int64
	V float64
}

// A Series is a set of labels and its XOR chunks, which are in any order and may overlap.
type Series struct {
	Labels labels.Labels
	Chunks [][]byte
}

// Points decodes the chunks, oldest first. Of several points with one time it keeps one, and prefers a value to a
// staleness marker: a series goes on without a gap when another node takes it over.
func (s *Series) Points() ([]Point, error) {
	var points []Point
	for _, c := range s.Chunks {
		var err error
		if points, err = decodeChunk(points, c); err != nil {
			return nil, err
		}
	}
	rank := func(p Point) int {
		if value.IsStaleNaN(p.V) {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(points, func(a, b Point) int {
		return cmp.Or(cmp.Compare(a.T, b.T), cmp.Compare(rank(a), rank(b)))
	})
	return slices.CompactFunc(points, func(a, b Point) bool { return a.T == b.T }), nil
}

func decodeChunk(points []Point, data []byte) ([]Point, error) {
	if len(data) < 2 {
		return nil, dc.Errorf(dc.Corrupt, "", "", "a chunk has no header")
	}
	c, err := chunkenc.FromData(chunkenc.EncXOR, data)
	if err != nil {
		return nil, err
	}
	it := c.Iterator(nil)
	for it.Next() != chunkenc.ValNone {
		if t, v := it.At(); math.Float64bits(v) != noSampleBits {
			points = append(points, Point{t, v})
		}
	}
	return points, it.Err()
}

func encodeChunk(points ...Point) []byte {
	c := chunkenc.NewXORChunk()
	app, _ := c.Appender() // fails only for a chunk that has samples
	for _, p := range points {
		app.Append(0, p.T, p.V)
	}
	return c.Bytes()
}

// A Set collects series up to a size. It is not safe for concurrent use.
type Set struct {
	maxBytes, bytes int
	series          map[string]*Series
}

// NewSet returns an empty set that holds up to maxBytes.
func NewSet(maxBytes int) *Set { return &Set{maxBytes: maxBytes, series: map[string]*Series{}} }

// Add adds chunks to a series, and keeps them. It returns dc.TooLarge if the set is full.
func (s *Set) Add(l labels.Labels, chunks ...[]byte) error {
	key := l.Bytes(nil)
	series := s.series[string(key)]
	if series == nil {
		series = &Series{Labels: l}
		s.series[string(key)] = series
		s.bytes += 2*len(key) + seriesOverhead
	}
	for _, c := range chunks {
		series.Chunks = append(series.Chunks, c)
		if len(c) >= 2 { // a sample counts as two bytes at least, which bounds the work of decoding
			s.bytes += max(len(c), 2*int(binary.BigEndian.Uint16(c)))
		}
	}
	if s.bytes > s.maxBytes {
		return dc.Errorf(dc.TooLarge, "", "",
			"the query selects more than %d MiB of samples: use a shorter time or more label matchers", s.maxBytes>>20)
	}
	return nil
}

// AddSamples adds those of the samples at a time that are selected.
func (s *Set) AddSamples(sel Selection, t int64, samples []Sample) error {
	for _, sample := range samples {
		if sel.covers(t, t) && sel.matches(sample.Labels) {
			if err := s.Add(sample.Labels, encodeChunk(Point{t, sample.Value})); err != nil {
				return err
			}
		}
	}
	return nil
}

// Bytes is about how much memory the set takes.
func (s *Set) Bytes() int { return s.bytes }

// Series returns all series in the order of their labels.
func (s *Set) Series() []*Series {
	byLabels := func(a, b *Series) int { return labels.Compare(a.Labels, b.Labels) }
	return slices.SortedFunc(maps.Values(s.series), byLabels)
}

// End marks all series as stale at a time, for a node that has stopped sampling without saying so.
func (s *Set) End(t int64) {
	marker := encodeChunk(Point{t, stale})
	for _, series := range s.series {
		series.Chunks = append(series.Chunks, marker)
	}
}

// addSelected adds the selected part of a chunk whose samples lie between first and last.
func (s *Set) addSelected(sel Selection, l labels.Labels, chunk []byte, first, last int64) error {
	if !sel.covers(first, last) {
		points, err := decodeChunk(nil, chunk)
		if err != nil {
			return err
		}
		points = slices.DeleteFunc(points, func(p Point) bool { return !sel.covers(p.T, p.T) })
		if len(points) == 0 {
			return nil
		}
		chunk = slices.Clone(encodeChunk(points...))
	}
	if sel.LabelsOnly {
		return s.Add(l)
	}
	return s.Add(l, chunk)
}
