package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc/chans"
)

const (
	// MaxLogRate is how many lines a second a node logs. Of the others it logs the number.
	MaxLogRate = 1000
	flushEvery = 250 * time.Millisecond
	// expiryWarning is how long before its end a certificate is a problem, but at most for a quarter of its life.
	expiryWarning = 14 * 24 * time.Hour
)

// bounds are those of the histogram of durations.
var bounds = [...]time.Duration{
	time.Millisecond, 5 * time.Millisecond, 25 * time.Millisecond, 100 * time.Millisecond, 500 * time.Millisecond,
	2500 * time.Millisecond, 10 * time.Second, time.Minute,
}

// counters outlast the tables that their route is in.
type counters struct {
	turn           atomic.Uint64
	classes        [6]atomic.Int64 // by the first digit of the status
	durations      [len(bounds) + 1]atomic.Int64
	nanoseconds    atomic.Int64
	bytes, retries atomic.Int64
}

// record counts and logs an exchange that has ended. The query is left out, since it may hold a secret.
func (s *server) record(x *exchange, began time.Time) {
	took, c, job := time.Since(began), &s.unrouted, "-"
	if x.route != nil {
		c, job = x.route.counters, x.route.job
	}
	code, status := 0, x.status
	if x.isCall {
		code, status = x.outcome()
	}
	bucket, _ := slices.BinarySearch(bounds[:], took)
	c.classes[min(status/100, len(c.classes)-1)].Add(1)
	c.durations[bucket].Add(1)
	c.nanoseconds.Add(int64(took))
	c.bytes.Add(x.bytes)
	s.log.add(func(line []byte) []byte {
		r := x.request
		line = fmt.Appendf(line, "client=%s proto=%s method=%.32q host=%.256q path=%.512q status=%d "+
			"bytes=%d took=%.4fs job=%s task=%s", r.RemoteAddr, r.Proto, r.Method, x.host, r.URL.Path, status,
			x.bytes, took.Seconds(), job, cmp.Or(x.task, "-"))
		if x.isCall {
			line = fmt.Appendf(line, " grpc=%d", code)
		}
		if x.err != nil {
			line = fmt.Appendf(line, " err=%.256q", x.err.Error())
		}
		return append(line, '\n')
	})
}

// An accessLog writes lines in batches, so that no request waits for it.
type accessLog struct {
	out     io.Writer
	writing sync.Mutex // taken before mu

	mu             sync.Mutex
	batch          []byte
	lines, omitted int
}

func (l *accessLog) add(appendLine func([]byte) []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines == 0 {
		time.AfterFunc(flushEvery, l.flush)
	}
	if l.lines < MaxLogRate/int(time.Second/flushEvery) {
		l.batch, l.lines = appendLine(l.batch), l.lines+1
	} else {
		l.omitted++
	}
}

// Write takes one line.
func (l *accessLog) Write(line []byte) (int, error) {
	l.add(func(batch []byte) []byte { return append(batch, line...) })
	return len(line), nil
}

func (l *accessLog) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	batch := l.batch
	if l.omitted > 0 {
		batch = fmt.Appendf(batch, "omitted=%d limit=MaxLogRate\n", l.omitted)
	}
	l.batch, l.lines, l.omitted = nil, 0, 0
	l.mu.Unlock()
	_, _ = l.out.Write(batch)
}

// admin is the port for the node's health checks and scrapes, and for dcctl.
func (s *server) admin() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if !chans.Closed(s.routed) {
			http.Error(w, "there are no routes yet", http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		s.writeMetrics(w)
	})
	mux.HandleFunc("GET /routes", func(w http.ResponseWriter, _ *http.Request) {
		t := s.table.Load()
		fmt.Fprintln(w, "# host path job ready certificate")
		for _, r := range t.sortedRoutes() {
			fmt.Fprintln(w, r.host, r.path, r.job, len(r.backends), t.hosts[r.host].describe())
		}
	})
	return mux
}

func (t *table) sortedRoutes() (all []*route) {
	for _, h := range t.hosts {
		all = append(all, h.routes...)
	}
	slices.SortFunc(all, func(a, b *route) int {
		return cmp.Or(strings.Compare(a.host, b.host), strings.Compare(a.path, b.path))
	})
	return all
}

// describe says in one line where a host's certificate is from, and how it is.
func (h *host) describe() string {
	text, _, _ := strings.Cut(h.source, "/")
	switch {
	case h.source == "":
		return "none"
	case h.pair != nil && time.Now().After(h.pair.Leaf.NotAfter):
		text += ", expired"
	case h.pair != nil:
		text += ", until " + h.pair.Leaf.NotAfter.UTC().Format(time.RFC3339)
	case h.problem == "":
		text += ", pending"
	}
	if h.problem != "" {
		text += ", failed: " + strings.Join(strings.Fields(h.problem), " ")
	}
	return text
}

// warning says in printable ASCII why a certificate needs attention, or is empty.
func (c certificate) warning() string {
	text := "there is no certificate"
	if c.pair != nil {
		leaf := c.pair.Leaf
		left, end := time.Until(leaf.NotAfter), leaf.NotAfter.UTC().Format(time.RFC3339)
		switch {
		case left < 0:
			text = "the certificate has expired at " + end
		case c.problem != "" || left < min(expiryWarning, leaf.NotAfter.Sub(leaf.NotBefore)/4):
			text = "the certificate expires at " + end
		default:
			return ""
		}
	} else if c.problem == "" {
		return ""
	}
	words := strings.FieldsFunc(c.problem, func(r rune) bool { return r <= ' ' || r > '~' })
	return strings.TrimSuffix(text+": "+strings.Join(words, " "), ": ")
}

func (s *server) writeMetrics(w io.Writer) {
	t := s.table.Load()
	routes := append(t.sortedRoutes(), &route{counters: &s.unrouted})
	family := func(name, kind, help string) string {
		fmt.Fprintf(w, "# HELP ingress_%s %s\n# TYPE ingress_%[1]s %[3]s\n", name, help, kind)
		return "ingress_" + name
	}
	each := func(name string, write func(name, labels string, r *route)) {
		for _, r := range routes {
			write(name, fmt.Sprintf("host=%q,path=%q,service=%q", r.host, r.path, r.job), r)
		}
	}
	single := func(name string, value func(*route) int64) {
		each(name, func(name, labels string, r *route) { fmt.Fprintf(w, "%s{%s} %d\n", name, labels, value(r)) })
	}
	// This comes first, so that the limit of series never costs the alert that the daemon makes of it.
	problem := family("certificate_problem", "gauge", "1 for a certificate that needs attention.")
	for _, host := range slices.Sorted(maps.Keys(t.hosts)) {
		if warning := t.hosts[host].warning(); warning != "" {
			fmt.Fprintf(w, "%s{host=%q,problem=%.400q} 1\n", problem, host, warning)
		}
	}
	each(family("requests_total", "counter", "Requests that have ended."), func(name, labels string, r *route) {
		for class := 1; class < len(r.classes); class++ {
			fmt.Fprintf(w, "%s{%s,code=\"%dxx\"} %d\n", name, labels, class, r.classes[class].Load())
		}
	})
	each(family("request_seconds", "histogram", "How long they took."), func(name, labels string, r *route) {
		var count int64
		for i := range r.durations {
			bound := "+Inf"
			if count += r.durations[i].Load(); i < len(bounds) {
				bound = fmt.Sprint(bounds[i].Seconds())
			}
			fmt.Fprintf(w, "%s_bucket{%s,le=%q} %d\n", name, labels, bound, count)
		}
		fmt.Fprintf(w, "%s_sum{%s} %g\n%[1]s_count{%[2]s} %[4]d\n", name, labels,
			time.Duration(r.nanoseconds.Load()).Seconds(), count)
	})
	single(family("response_bytes_total", "counter", "Bytes of bodies."),
		func(r *route) int64 { return r.bytes.Load() })
	single(family("retries_total", "counter", "Failed attempts to reach a task."),
		func(r *route) int64 { return r.retries.Load() })
	single(family("ready_tasks", "gauge", "Tasks that get requests."),
		func(r *route) int64 { return int64(len(r.backends)) })
	fmt.Fprintln(w, family("connections", "gauge", "Open connections of clients."), len(s.connections))
	name := family("certificate_expiry_seconds", "gauge", "The end of a certificate in Unix time; 0 if it is missing.")
	for _, host := range slices.Sorted(maps.Keys(t.hosts)) {
		if h := t.hosts[host]; h.pair != nil {
			fmt.Fprintf(w, "%s{host=%q} %d\n", name, host, h.pair.Leaf.NotAfter.Unix())
		} else if h.source != "" {
			fmt.Fprintf(w, "%s{host=%q} 0\n", name, host)
		}
	}
}
