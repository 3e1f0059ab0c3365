package metrics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	dto "github.com/prometheus/client_model/go"
	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

// maxHelpBytes is how much of a scraped HELP text, or of an error, is kept.
const maxHelpBytes = 512

// A scraper reads /metrics of this node's tasks. What a task answers is not trusted.
type scraper struct {
	settings   Settings
	node, host string
	failed     map[uint64]bool // the attempts whose last scrape failed
}

func newScraper(s Settings, node, host string) *scraper {
	return &scraper{settings: s, node: node, host: host}
}

// A scrape is the result of one round over all tasks.
type scrape struct {
	families familySet
	up       *dto.MetricFamily
	jobs     map[string]bool // that name a port
	kept     map[string]int  // series by job
	total    int
	dropped  map[string]int      // series over the limits, by job
	notes    map[string][]string // by job: why a task is not up, or series of it are refused
	failures map[unattended.Subject]error
}

// scrapeAll ends after half an interval, or a second if that is more. Tasks that failed last time go last, so that they
// cannot hold up the others, and in a random order, so that each gets its turn.
func (s *scraper) scrapeAll(ctx context.Context, tasks []Task) *scrape {
	ctx, cancel := context.WithTimeout(ctx, min(ScrapeTimeout, max(s.settings.Interval/2, time.Second)))
	defer cancel()
	result := &scrape{
		families: familySet{}, jobs: map[string]bool{}, kept: map[string]int{}, dropped: map[string]int{},
		notes: map[string][]string{}, failures: map[unattended.Subject]error{},
		up: &dto.MetricFamily{
			Name: new("up"), Help: new("1 if the task's metrics were scraped."), Type: dto.MetricType_GAUGE.Enum(),
		},
	}
	var scraping errgroup.Group
	scraping.SetLimit(MaxScrapes)
	var parsing sync.Mutex // parsed text takes many times its size
	failed := map[uint64]bool{}
	for _, again := range []bool{false, true} {
		if again {
			tasks = slices.Clone(tasks)
			rand.Shuffle(len(tasks), func(i, j int) { tasks[i], tasks[j] = tasks[j], tasks[i] })
		}
		for _, t := range tasks {
			if t.Port == 0 || s.failed[t.Fence] != again {
				continue
			}
			scraping.Go(func() error {
				text, err := s.fetch(ctx, t)
				parsing.Lock()
				defer parsing.Unlock()
				failed[t.Fence] = !s.add(result, t, text, err)
				return nil
			})
		}
	}
	_ = scraping.Wait()
	s.failed = failed
	return result
}

// list returns the families with `up` first, so that the limits of the history never cost a job that one.
func (r *scrape) list() []*dto.MetricFamily {
	if len(r.up.Metric) == 0 {
		return nil
	}
	return append([]*dto.MetricFamily{r.up}, r.families.sorted()...)
}

func (s *scraper) fetch(ctx context.Context, t Task) ([]byte, error) {
	host, dial := s.host, new(net.Dialer).DialContext
	if t.Dial != nil {
		host = "127.0.0.1"
		dial = func(context.Context, string, string) (net.Conn, error) { return t.Dial(ctx, t.Port) }
	}
	url := "http://" + net.JoinHostPort(host, strconv.Itoa(t.Port)) + cmp.Or(t.Path, "/metrics")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "text/plain;version=0.0.4")
	client := &http.Client{
		// The transport uses no proxy.
		Transport: &http.Transport{
			DialContext: dial, DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10,
		},
		CheckRedirect: checkRedirect,
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound && t.Path == "" {
		return nil, errors.New("the status is 404 for /metrics; name another path with metrics: {port: P, path: /PATH}")
	} else if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the status is %d", resp.StatusCode)
	}
	text, err := io.ReadAll(io.LimitReader(resp.Body, MaxScrapeBytes+1))
	if err == nil && len(text) > MaxScrapeBytes {
		err = fmt.Errorf("the answer exceeds the limit of %d bytes", MaxScrapeBytes)
	}
	return text, err
}

// maxRedirects is how many a scrape follows.
const maxRedirects = 5

// checkRedirect keeps a scrape at the task's own address and port, or a task could have the daemon ask any server.
func checkRedirect(next *http.Request, before []*http.Request) error {
	switch own := before[0].URL; {
	case next.URL.Scheme != own.Scheme || next.URL.Host != own.Host:
		return errors.New("a redirect is followed only within the task's own address and port, without TLS")
	case len(before) > maxRedirects:
		return fmt.Errorf("more than %d redirects (maxRedirects)", maxRedirects)
	}
	return nil
}

// add adds a task's answer, or the error that it gave instead, and tells whether the task is up.
func (s *scraper) add(result *scrape, t Task, text []byte, err error) bool {
	var families []*dto.MetricFamily
	if err == nil {
		families, err = parsePage(text)
	}
	target := []*dto.LabelPair{
		// Prometheus uses the address, but that changes with each start, and private networks share theirs.
		{Name: new(instanceLabel), Value: new(fmt.Sprintf("%s/%d", t.Job, t.Index))},
		{Name: new(jobLabel), Value: &t.Job},
		{Name: new(nodeLabel), Value: &s.node},
		{Name: new(taskLabel), Value: new(strconv.Itoa(int(t.Index)))},
	}
	up := &dto.Metric{Label: target, Gauge: &dto.Gauge{Value: new(1.0)}}
	result.up.Metric, result.jobs[t.Job] = append(result.up.Metric, up), true
	note := func(text string) {
		result.notes[t.Job] = append(result.notes[t.Job], fmt.Sprintf("task %d on %s %s", t.Index, s.node, text))
	}
	if err != nil {
		up.Gauge.Value = new(0.0)
		note(fmt.Sprintf("is not scraped: %q", shorten(err.Error()))) // the error can repeat the task's text
		// A task that is starting looks the same, so this counts as an outage.
		result.failures[unattended.Subject{Name: t.Job, ID: t.Fence}] = &unattended.Owned{
			Err: dc.Errorf(dc.Unavailable, "", "", "task %d: %s", t.Index, shorten(err.Error())),
			UID: t.Owner, Path: "metrics/jobs/" + t.Job,
		}
		return false
	}
	refused := 0
	for _, f := range families {
		name, seen := f.GetName(), map[string]bool{}
		f.Help = new(shorten(f.GetHelp()))
		f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool {
			n := seriesCount(m)
			switch key, ok := relabel(name, m, target); {
			case !ok || !usableName(name) || reserved(name) || seen[key]:
				refused += n
			case result.kept[t.Job]+n > s.settings.MaxJobSeries || result.total+n > s.settings.MaxSeries:
				result.dropped[t.Job] += n
			default:
				seen[key] = true
				result.kept[t.Job] += n
				result.total += n
				return false
			}
			return true
		})
		f.Metric = slices.Clone(f.Metric) // frees the space of those that are not kept
		result.families.add(f)
	}
	if refused > 0 {
		note(fmt.Sprintf("has %d series that are refused: reserved names, duplicates, or bad or long labels", refused))
	}
	return true
}

// shorten returns the beginning of a task's text, without control characters.
func shorten(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.Clone(text[:min(len(text), maxHelpBytes)]))
}

// reserved tells whether a family's series could pass for the daemon's. A histogram "dc" has the series dc_sum.
func reserved(name string) bool {
	return name == "up" || name == "dc" || strings.HasPrefix(name, "dc_")
}

func seriesCount(m *dto.Metric) int {
	switch {
	case m.Histogram != nil:
		return len(m.Histogram.Bucket) + 2
	case m.Summary != nil:
		return len(m.Summary.Quantile) + 2
	}
	return 1
}

// relabel gives a series the labels of its task. Its own labels with those names get the prefix exported_, as in
// Prometheus. It returns a key of the labels, and false if they are unusable.
func relabel(family string, m *dto.Metric, target []*dto.LabelPair) (key string, ok bool) {
	m.TimestampMs = nil
	m.Label = slices.DeleteFunc(m.Label, func(l *dto.LabelPair) bool { return l.GetValue() == "" })
	for _, l := range m.Label {
		if name := l.GetName(); name == jobLabel || name == nodeLabel || name == taskLabel {
			l.Name = new("exported_" + name)
		}
	}
	isInstance := func(l *dto.LabelPair) bool { return l.GetName() == instanceLabel }
	if slices.ContainsFunc(m.Label, isInstance) { // it grants no right, and queries for 0.13 rely on it
		target = slices.DeleteFunc(slices.Clone(target), isInstance)
	}
	m.Label = append(m.Label, target...)
	slices.SortFunc(m.Label, func(a, b *dto.LabelPair) int { return strings.Compare(a.GetName(), b.GetName()) })
	var b strings.Builder
	for i, l := range m.Label {
		repeated := i > 0 && l.GetName() == m.Label[i-1].GetName()
		if repeated || !usableName(l.GetName()) || strings.HasPrefix(l.GetName(), "__") ||
			strings.ContainsFunc(l.GetValue(), drivesTerminal) {
			return "", false
		}
		b.WriteString(l.GetName() + "\xff" + l.GetValue() + "\xff")
	}
	return b.String(), len(family)+b.Len() <= MaxSeriesBytes
}

// usableName tells whether the name of a metric or a label can be shown. In quotes it may have any characters.
func usableName(name string) bool {
	return name != "" && utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
}

// drivesTerminal tells whether a character could do so from the text format, which escapes only the newline.
func drivesTerminal(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }
