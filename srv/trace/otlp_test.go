package trace

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	tracepb "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

func post(t *testing.T, s *Service, uid uint32, body []byte, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(as(t, uid), http.MethodPost, OTLPPath, bytes.NewReader(body))
	for i, name := range []string{"Content-Type", "Content-Encoding", exportedHeader}[:len(headers)] {
		r.Header.Set(name, headers[i])
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

// spansJSON makes a request with a span for each pair of id and parent.
func spansJSON(trace span.ID, pairs ...uint64) []byte {
	var spans []string
	for p := range slices.Chunk(pairs, 2) {
		spans = append(spans, fmt.Sprintf(`{"traceId":"%s","spanId":"%016X","parentSpanId":"%016x","name":"s%[2]d",
			"kind":1,"startTimeUnixNano":"%[2]d","endTimeUnixNano":9000000,"unknown":1,"status":{"code":2},
			"attributes":[{"key":"n","value":{"intValue":"7"}}]}`, trace, p[0], p[1]))
	}
	return []byte(`{"resourceSpans":[{"scopeSpans":[{"spans":[` + strings.Join(spans, ",") + `]}]}]}`)
}

func zipped(b []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write(b)
	_ = w.Close()
	return out.Bytes()
}

func encoded(spans ...*tracepb.Span) []byte {
	b, _ := proto.Marshal(&tracepb.TracesData{
		ResourceSpans: []*tracepb.ResourceSpans{{ScopeSpans: []*tracepb.ScopeSpans{{Spans: spans}}}},
	})
	return b
}

func TestReceivedSpansJoinTheirTaskOnAnyNode(t *testing.T) {
	c := start(t, Settings{})
	task := &span.Task{Trace: span.NewTaskID(ann), ID: 1, UID: ann}
	c.spans(1).StartTask(task)
	for _, n := range []int{2, 2, 3} { // a client may send spans again
		w := post(t, c.services[n], anonymous, zipped(spansJSON(task.Trace, 3, 2, 2, 1)), jsonType, "gzip")
		if w.Code != 200 {
			t.Fatal(w.Code, w.Body)
		}
	}
	post(t, c.services[3], anonymous, spansJSON(task.Trace, 4, 5, 5, 4, 6, 6), jsonType+"; charset=utf-8")
	got, err := c.services[1].Trace(as(t, ann), task.Trace.String())
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"task@n1", ".s2@n2", "..s3@n2", "s4@n3", ".s5@n3", "s6@n3"}
	if diff := cmp.Diff(outline(got), want); diff != "" {
		t.Error(diff)
	}
	if s := got.Spans[1]; s.Detail != "n=7" || s.Error == "" || s.Took != 9*time.Millisecond-2 {
		t.Errorf("got %+v", s)
	}
}

func TestWhoSeesReceivedSpans(t *testing.T) {
	c := start(t, Settings{})
	for _, row := range []struct {
		trace   span.ID
		sender  uint32
		readers []uint32
	}{
		{span.NewTaskID(ann), anonymous, []uint32{0, ann}},
		{span.NewTaskID(ann), 0, []uint32{0, ann}},
		{span.NewID(), 0, []uint32{0}},
		{span.NewID(), anonymous, []uint32{0, ann, eve, anonymous}},
	} {
		post(t, c.services[2], row.sender, spansJSON(row.trace, 1, 0), jsonType)
		for _, uid := range []uint32{0, ann, eve, anonymous} {
			_, err := c.services[1].Trace(as(t, uid), row.trace.String())
			want := slices.Contains(row.readers, uid)
			if want != (err == nil) || !want && !errors.Is(err, dc.NotFound) {
				t.Errorf("sent by %d, read by %d: %v", row.sender, uid, err)
			}
		}
	}
}

func TestNobodyAddsSpansToAnOperation(t *testing.T) {
	c := start(t, Settings{})
	id := c.put(span.Op{UID: ann, Slow: true}, 10)
	post(t, c.services[2], anonymous, spansJSON(id, 1, id.Low), jsonType)
	got, err := c.services[1].Trace(as(t, ann), id.String())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(outline(got), putOutline); diff != "" {
		t.Error(diff)
	}
}

// A stalledConn is a connection on which the body never comes.
type stalledConn struct {
	*httptest.ResponseRecorder
	deadline time.Time
}

func (c *stalledConn) SetReadDeadline(t time.Time) error { c.deadline = t; return nil }

func (c *stalledConn) Read([]byte) (int, error) {
	time.Sleep(time.Until(c.deadline))
	return 0, os.ErrDeadlineExceeded
}

func TestStalledSendersDoNotHoldUpRootAndAreCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := start(t, Settings{}).services[1], time.Now()
		for range maxOTLPRequests {
			recorder := httptest.NewRecorder()
			conn := &stalledConn{recorder, began.Add(time.Minute)}
			r := httptest.NewRequestWithContext(as(t, anonymous), http.MethodPost, OTLPPath, conn)
			r.Header.Set("Content-Type", jsonType)
			go func() {
				if s.ServeHTTP(conn, r); recorder.Code != http.StatusServiceUnavailable {
					t.Errorf("a stalled sender got %d, which it would not repeat", recorder.Code)
				}
			}()
		}
		synctest.Wait()
		if w := post(t, s, 0, []byte("{}"), jsonType); w.Code != 200 || time.Since(began) > 0 {
			t.Errorf("root got %d after %v", w.Code, time.Since(began))
		}
		if w := post(t, s, anonymous, []byte("{}"), jsonType); w.Code != 200 {
			t.Errorf("the next sender got %d", w.Code)
		}
		time.Sleep(time.Minute)
	})
}

func TestBadOTLPRequests(t *testing.T) {
	s := start(t, Settings{}).services[1]
	huge := make([]byte, MaxOTLPBytes+1)
	empties := slices.Repeat([]*tracepb.Span{{}}, MaxOTLPMessages)
	for name, row := range map[string]struct {
		body    []byte
		headers []string
		status  int
		says    string
	}{
		"type":          {nil, []string{"text/plain"}, 415, "Content-Type"},
		"encoding":      {nil, []string{jsonType, "br"}, 415, "gzip"},
		"not gzip":      {[]byte("{}"), []string{jsonType, "gzip"}, 400, `{"message":"gzip`},
		"not JSON":      {[]byte("{"), []string{jsonType}, 400, "message"},
		"not protobuf":  {[]byte{0xff}, []string{protobufType}, 400, "wire"},
		"large":         {huge, []string{protobufType}, 413, "bytes"},
		"large inside":  {zipped(huge), []string{protobufType, "gzip"}, 413, "bytes"},
		"many messages": {encoded(empties...), []string{protobufType}, 413, "spans"},
		"no ids":        {encoded(empties[:2]...), []string{protobufType}, 200, "trace id"},
		"zero id":       {spansJSON(span.ID{}, 1, 0), []string{jsonType}, 200, `"rejectedSpans":"1"`},
	} {
		w := post(t, s, 0, row.body, row.headers...)
		if w.Code != row.status || !strings.Contains(w.Body.String(), row.says) {
			t.Errorf("%s: got %d %q", name, w.Code, w.Body)
		}
	}
}

func TestReceivedSpansAreBounded(t *testing.T) {
	s := start(t, Settings{}).services[1]
	one := &tracepb.Span{TraceId: span.NewID().Bytes(), SpanId: []byte("12345678"), Name: strings.Repeat("n", 1000)}
	body := encoded(slices.Repeat([]*tracepb.Span{one}, 3000)...)
	for range 8 {
		post(t, s, 0, body, protobufType)
	}
	if got := s.received.bytes; got > MaxReceivedBytes || got < MaxReceivedBytes-dc.KiB {
		t.Errorf("%d bytes are held", got)
	}
}

func FuzzDecodeOTLP(f *testing.F) {
	f.Add(spansJSON(span.NewID(), 1, 2), true)
	f.Add(encoded(&tracepb.Span{TraceId: span.NewID().Bytes(), SpanId: []byte("12345678")}), false)
	f.Fuzz(func(t *testing.T, body []byte, isJSON bool) {
		data, err := decodeOTLP(body, isJSON)
		if err != nil {
			return
		}
		spans, _ := convertOTLP(data, 1)
		for _, p := range spans {
			if p.Id == 0 || p.Start < 0 || p.TookNs < 0 || max(len(p.Name), len(p.Text), len(p.Error)) > MaxSpanText {
				t.Errorf("got %v", p)
			}
		}
	})
}

func TestExportSendsWholeTracesAndPassesSpansOn(t *testing.T) {
	arrived := make(chan *tracepb.Span, 100)
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		data, err := decodeOTLP(body, false)
		if err != nil || r.URL.Path != OTLPPath || r.Header.Get("Content-Type") != protobufType {
			t.Errorf("%s: %v", r.URL, err)
		}
		for _, resource := range data.GetResourceSpans() {
			for _, s := range resource.ScopeSpans[0].Spans {
				arrived <- s
			}
		}
	}))
	defer collector.Close()
	c := start(t, Settings{OTLP: collector.URL})
	task := &span.Task{Trace: span.NewTaskID(ann), ID: 1, UID: ann}
	c.spans(1).StartTask(task)
	post(t, c.services[1], 0, spansJSON(task.Trace, 8, 1), jsonType, "", "1") // of an exporter, so not sent on
	post(t, c.services[1], 0, spansJSON(task.Trace, 9, 1), jsonType)
	c.put(span.Op{UID: ann, Task: task, Path: span.Path{Name: "\xff"}}, 10)
	c.spans(1).EndTask(task)

	names, parents := map[uint64]string{}, map[string]uint64{}
	for range len(putOutline) + 2 {
		s := <-arrived
		if span.IDFromBytes(s.TraceId) != task.Trace {
			t.Errorf("%s is not in the task's trace", s.Name)
		}
		names[otlpSpanID(s.SpanId)], parents[s.Name] = s.Name, otlpSpanID(s.ParentSpanId)
	}
	got := map[string]string{}
	for name, parent := range parents {
		got[name] = names[parent]
	}
	want := map[string]string{
		"task": "", "s9": "task", "write": "task", "batch": "write", "client": "batch", "leader": "client",
		"commit": "leader", "log sync": "commit", "follower log sync": "commit", "apply": "commit",
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
}

func TestACollectorThatHangsBlocksNothing(t *testing.T) {
	release := make(chan struct{})
	collector := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release }))
	defer collector.Close()
	defer close(release)
	s := start(t, Settings{OTLP: collector.URL}).services[1]
	name := strings.Repeat("n", dc.MiB)
	body := encoded(&tracepb.Span{TraceId: span.NewID().Bytes(), SpanId: []byte("12345678"), Name: name})
	accepted := 0
	for range 2 * MaxExportQueueBytes / dc.MiB {
		switch w := post(t, s, 0, body, protobufType); w.Code {
		case http.StatusOK:
			accepted++
		case http.StatusServiceUnavailable: // the sender repeats it
		default:
			t.Fatal(w.Code)
		}
	}
	sent, dropped := s.Exported()
	queued := s.exporter.queuedBytes.Load()
	if sent+dropped != 0 || queued != int64(accepted*len(body)) || queued > MaxExportQueueBytes/2 {
		t.Errorf("of %d requests, %d spans are sent, %d dropped, and %d bytes queued", accepted, sent, dropped, queued)
	}
	if stored := len(s.received.spans); stored != accepted {
		t.Errorf("%d spans are stored, and %d were accepted", stored, accepted)
	}
}

// A fakeCollector answers requests in the same goroutine.
type fakeCollector func(http.ResponseWriter)

func (c fakeCollector) RoundTrip(*http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	c(w)
	return w.Result(), nil
}

func TestExportObeysTheCollectorsReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := start(t, Settings{OTLP: "http://127.0.0.1:1"}).services[1], time.Now()
		var tries []time.Duration
		s.exporter.client.Transport = fakeCollector(func(w http.ResponseWriter) {
			switch tries = append(tries, time.Since(began)); {
			case len(tries) == 1:
				w.Header().Set("Retry-After", "40")
				w.WriteHeader(http.StatusTooManyRequests)
			case len(tries) < 8:
				w.WriteHeader(http.StatusServiceUnavailable)
			default:
				_, _ = w.Write(exportResponse(1, false))
			}
		})
		post(t, s, 0, spansJSON(span.NewID(), 1, 0, 2, 1, 3, 1), jsonType)
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if sent, dropped := s.Exported(); sent != 2 || dropped != 1 || len(tries) != 8 {
			t.Fatalf("%d sent and %d dropped in the tries %v", sent, dropped, tries)
		}
		if tries[1] != 40*time.Second || tries[7]-tries[6] < maxExportBackoff/2 {
			t.Errorf("the tries were at %v", tries)
		}
	})
}

func FuzzPartialSuccess(f *testing.F) {
	f.Add(exportResponse(3, false))
	f.Fuzz(func(t *testing.T, response []byte) {
		if rejected, _ := partialSuccess(response); rejected < 0 {
			t.Errorf("%d spans are rejected", rejected)
		}
	})
}
