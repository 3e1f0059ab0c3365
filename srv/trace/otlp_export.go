package trace

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	commonpb "go.opentelemetry.io/proto/slim/otlp/common/v1"
	resourcepb "go.opentelemetry.io/proto/slim/otlp/resource/v1"
	tracepb "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/span"
)

const (
	// MaxExportedOps is how many ordinary operations a node exports in one round, which takes at least exportDelay.
	// Slow and failed operations, and tasks, each have as many places of their own.
	MaxExportedOps = 2048
	// MaxExportQueueBytes bounds the requests that wait for the collector.
	MaxExportQueueBytes = 16 * dc.MiB

	exportDelay        = 500 * time.Millisecond
	exportRequestSpans = 2048
)

// An exporter sends this node's operations and tasks, and the spans that programs sent here, to a collector. What does
// not fit into its queues is dropped and counted.
type exporter struct {
	s      *Service
	url    string
	client *http.Client

	ordinary, kept *span.Watcher
	tasks          chan *span.Task
	queue          chan exportRequest
	queuedBytes    atomic.Int64
	overflowed     atomic.Bool // a request has found the queue full since the last one was taken
	receiving      sync.Mutex  // held by forwardReceived

	sent, dropped atomic.Uint64 // spans; an operation that is dropped before its spans are gathered counts as one
}

type exportRequest struct {
	body  []byte
	spans int
}

func newExporter(s *Service, target string) (*exporter, error) {
	u, err := url.Parse(target)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return nil, dc.Errorf(dc.Invalid, "--otlp", "", "expected a URL such as http://collector:4318")
	}
	if u.Path == "" || u.Path == "/" {
		u.Path = OTLPPath
	}
	e := &exporter{
		s: s, url: u.String(), tasks: make(chan *span.Task, MaxExportedOps), queue: make(chan exportRequest, 256),
		client: &http.Client{
			Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, IdleConnTimeout: time.Minute},
			Timeout:   dc.OpTimeout,
			// Paths and names go only to the address that the operator gave.
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		ordinary: s.cfg.Spans.Watch(MaxExportedOps, func(op *span.Op) bool { return !op.Slow && !op.Failed }),
		kept:     s.cfg.Spans.Watch(MaxExportedOps, func(op *span.Op) bool { return op.Slow || op.Failed }),
	}
	s.cfg.Spans.OnTaskEnd(func(t *span.Task) {
		select {
		case e.tasks <- t:
		default:
			e.dropped.Add(1)
		}
	})
	return e, nil
}

// Exported returns how many spans the collector has accepted, and how many were dropped.
func (s *Service) Exported() (sent, dropped uint64) {
	if s.exporter == nil {
		return 0, 0
	}
	return s.exporter.sent.Load(), s.exporter.dropped.Load()
}

func (e *exporter) run(ctx context.Context) {
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() { e.send(ctx) })
	for {
		var tasks []*span.Task
		select {
		case <-e.ordinary.Ready():
		case <-e.kept.Ready():
		case t := <-e.tasks:
			tasks = append(tasks, t)
		case <-ctx.Done():
			return
		}
		for range len(e.tasks) {
			tasks = append(tasks, <-e.tasks)
		}
		kept, droppedKept := e.kept.Take(nil)
		ordinary, dropped := e.ordinary.Take(nil)
		e.dropped.Add(droppedKept + dropped)
		if !retry.Sleep(ctx, exportDelay) { // for the followers' spans
			return
		}
		e.export(ctx, append(kept, ordinary...), tasks)
	}
}

// export gathers the spans of operations from all nodes, because only this one knows the task that they belong to.
func (e *exporter) export(ctx context.Context, ops []span.Op, tasks []*span.Task) {
	g := e.s.newGathering()
	for _, op := range ops {
		g.want(e.s.cfg.Node, op.ID)
	}
	g.run(ctx)
	c, node, batch := e.s.clock(), e.s.member(e.s.cfg.Node).Name, exportBatch{}
	for _, t := range tasks {
		it := taskItem(e.s.encodeTask(t, c), node)
		it.ID = spanID(t.ID)
		p := batch.add(t.Trace, it.Span, t.Parent)
		p.Attributes = append(p.Attributes, stringAttribute("dc.job", t.Job), intAttribute("dc.task", t.Number))
	}
	for i := range ops {
		e.addOp(&batch, &ops[i], g.spans, c, node)
		if batch.spans >= exportRequestSpans {
			e.forward(batch.take())
		}
	}
	if batch.spans > 0 {
		e.forward(batch.take())
	}
}

func (e *exporter) addOp(batch *exportBatch, op *span.Op, spans spanSet, c clock, node string) {
	w, trace := e.s.encodeOp(op, c), op.ID
	if op.Task != nil {
		trace = op.Task.Trace
	}
	b := builder{s: e.s, spans: spans}
	b.addItems([]item{opItem(w, node)})
	root := batch.add(trace, b.out[0], w.TaskSpan)
	root.Name, root.Kind = op.Name, tracepb.Span_SPAN_KIND_SERVER
	root.Attributes = append(root.Attributes,
		stringAttribute("dc.id", op.ID.String()), stringAttribute("file.path", string(w.Path)),
		stringAttribute("dc.result", w.Result), stringAttribute("user.name", string(w.User)),
		intAttribute("process.pid", w.Pid))
	if !op.Failed { // such as the lookup of a name that does not exist
		root.Status = nil
	}
	for _, s := range b.out[1:] {
		parent, _ := hex.DecodeString(s.Parent)
		batch.add(trace, s, otlpSpanID(parent))
	}
}

// An exportBatch holds spans by the name of their node.
type exportBatch struct {
	byNode map[string][]*tracepb.Span
	spans  int
}

func (b *exportBatch) add(trace span.ID, s Span, parent uint64) *tracepb.Span {
	p := &tracepb.Span{
		TraceId: trace.Bytes(), Name: s.Name, Kind: tracepb.Span_SPAN_KIND_INTERNAL,
		StartTimeUnixNano: uint64(s.Start.UnixNano()), EndTimeUnixNano: uint64(s.Start.Add(s.Took).UnixNano()),
	}
	p.SpanId, _ = hex.DecodeString(s.ID)
	if parent != 0 {
		p.ParentSpanId = binary.BigEndian.AppendUint64(nil, parent)
	}
	if s.Detail != "" {
		p.Attributes = append(p.Attributes, stringAttribute("dc.detail", s.Detail))
	}
	if s.Error != "" {
		p.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR, Message: validUTF8(s.Error)}
	}
	if b.byNode == nil {
		b.byNode = map[string][]*tracepb.Span{}
	}
	b.byNode[s.Node] = append(b.byNode[s.Node], p)
	b.spans++
	return p
}

// take encodes the batch and empties it.
func (b *exportBatch) take() (body []byte, spans int) {
	data := &tracepb.TracesData{}
	for node, spans := range b.byNode {
		data.ResourceSpans = append(data.ResourceSpans, &tracepb.ResourceSpans{
			Resource: &resourcepb.Resource{Attributes: []*commonpb.KeyValue{
				stringAttribute("service.name", "dcd"), stringAttribute("host.name", node),
			}},
			ScopeSpans: []*tracepb.ScopeSpans{{Scope: &commonpb.InstrumentationScope{Name: "dcd"}, Spans: spans}},
		})
	}
	body, _ = proto.Marshal(data) // it fails only for invalid UTF-8
	spans, *b = b.spans, exportBatch{}
	return body, spans
}

func validUTF8(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

func stringAttribute(key, value string) *commonpb.KeyValue {
	v := &commonpb.AnyValue_StringValue{StringValue: validUTF8(value)}
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: v}}
}

func intAttribute(key string, value uint32) *commonpb.KeyValue {
	v := &commonpb.AnyValue_IntValue{IntValue: int64(value)}
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: v}}
}

// forwardReceived is forward for the spans of programs. They leave half of the queue to the daemon's own. It returns
// false if there is no room for them.
func (e *exporter) forwardReceived(body []byte, spans int) bool {
	e.receiving.Lock()
	defer e.receiving.Unlock()
	if e.queuedBytes.Load()+int64(len(body)) > MaxExportQueueBytes/2 || len(e.queue) >= cap(e.queue)/2 {
		return false
	}
	e.forward(body, spans)
	return true
}

// forward queues an encoded request. It does not block.
func (e *exporter) forward(body []byte, spans int) {
	if e.queuedBytes.Add(int64(len(body))) <= MaxExportQueueBytes {
		select {
		case e.queue <- exportRequest{body, spans}:
			return
		default:
		}
	}
	e.queuedBytes.Add(-int64(len(body)))
	e.overflowed.Store(true)
	e.dropped.Add(uint64(spans))
}
