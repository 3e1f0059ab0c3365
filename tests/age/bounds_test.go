package age

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A sample has the gauges after a number of operations.
type sample struct {
	Operations int
	Gauges     gauges
}

// A series has one gauge of all samples.
type series struct{ operations, values []float64 }

func seriesOf(samples []sample, gauge string) (s series) {
	for _, at := range samples {
		s.operations, s.values = append(s.operations, float64(at.Operations)), append(s.values, at.Gauges[gauge])
	}
	return s
}

// growth compares the lowest value of the last quarter with the highest of the quarter before the middle. What is
// cleaned up now and then thus has not grown.
func (s series) growth() float64 {
	n := len(s.values)
	return slices.Min(s.values[n*3/4:]) - slices.Max(s.values[n/4:n/2])
}

// slope is the growth for 1,000 operations in the second half, by least squares.
func (s series) slope() float64 {
	var n, x, y, xx, xy float64
	for i := len(s.values) / 2; i < len(s.values); i++ {
		n, x, y = n+1, x+s.operations[i], y+s.values[i]
		xx, xy = xx+s.operations[i]*s.operations[i], xy+s.operations[i]*s.values[i]
	}
	return 1000 * (n*xy - x*y) / (n*xx - x*x)
}

// A bound is a row of the table in docs/limits.md.
type bound struct {
	gauges []string // patterns
	text   string
	form   string // "At most", "Grows by" or "For 1,000 operations"
	amount float64
}

func readBounds(t *testing.T) (bounds []bound) {
	page, err := os.ReadFile("../../docs/limits.md")
	must(t, err)
	_, section, _ := strings.Cut(string(page), "\n## What a node keeps\n")
	section, _, _ = strings.Cut(section, "\n## ")
	form := regexp.MustCompile(`^(At most|Grows by|For 1,000 operations),? ([\d,.]+)( KiB| MiB)?$`)
	for line := range strings.Lines(section) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cells := strings.Split(line, " | ")
		parts := form.FindStringSubmatch(cells[1])
		if parts == nil {
			t.Fatalf("docs/limits.md: %q is no bound", cells[1])
		}
		amount, err := strconv.ParseFloat(strings.ReplaceAll(parts[2], ",", ""), 64)
		must(t, err)
		bounds = append(bounds, bound{
			gauges: strings.Split(strings.Trim(cells[0], "| `"), "`, `"), text: cells[1], form: parts[1],
			amount: amount * map[string]float64{"": 1, " KiB": 1 << 10, " MiB": 1 << 20}[parts[3]],
		})
	}
	return bounds
}

// boundOf returns the first bound that names a gauge.
func boundOf(t *testing.T, bounds []bound, gauge string) bound {
	for _, b := range bounds {
		for _, pattern := range b.gauges {
			// A star also matches the slashes of a package's name.
			matches, err := path.Match(strings.ReplaceAll(pattern, "/", ":"), strings.ReplaceAll(gauge, "/", ":"))
			if must(t, err); matches {
				return b
			}
		}
	}
	t.Fatalf("docs/limits.md has no bound for the gauge %q", gauge)
	return bound{}
}

// measure returns what the bound limits.
func (b bound) measure(s series) float64 {
	switch b.form {
	case "At most":
		return slices.Max(s.values)
	case "Grows by":
		return s.growth()
	}
	return s.slope()
}

func format(gauge string, value float64) string {
	if strings.HasPrefix(gauge, "heap") || strings.Contains(gauge, "bytes") {
		return fmt.Sprintf("%.1fK", value/1024)
	}
	return fmt.Sprintf("%.1f", value)
}

func TestTheBoundsTellALeakFromACleanUp(t *testing.T) {
	bounds := readBounds(t)
	for _, c := range []struct {
		gauge  string
		value  func(round int) int
		breaks bool
	}{
		{"rows topic G", func(round int) int { return round }, true},
		{"rows topic G", func(round int) int { return round % 10 * 100 }, false},
		{"rows topic G", func(round int) int { return min(round, 20) * 100 }, false},
		{"rows meta n", func(round int) int { return round }, false},
		{"rows meta n", func(round int) int { return 2 * round }, true},
		{"goroutines", func(round int) int { return 3 * round }, true},
		{"descriptors", func(round int) int { return round }, true},
		{"mounts", func(round int) int { return round / 3 }, true},
		{"cgroups", func(round int) int { return round / 3 }, true},
		{"heap srv/topic/queue", func(round int) int { return round * 100_000 }, true},
		{"series served", func(round int) int { return 1000 + 50*round }, true},
		{"files new-part", func(round int) int { return round }, true},
		{"bytes log", func(round int) int { return round * 3_700_000 }, true},
		{"log-entries g4", func(round int) int { return 1000 * round }, true},
		{"log-entries g4", func(round int) int { return 8192 + 1000*round%8192 }, false},
	} {
		var samples []sample
		for round := range 60 { // as in half an hour
			samples = append(samples, sample{1800 * round, gauges{c.gauge: float64(c.value(round))}})
		}
		b := boundOf(t, bounds, c.gauge)
		if got := b.measure(seriesOf(samples, c.gauge)); got > b.amount != c.breaks {
			t.Errorf("%s has %v against %q; want broken: %v", c.gauge, got, b.text, c.breaks)
		}
	}
}
