package trace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
)

const (
	// OTLPPath is where OTLP over HTTP puts traces (https://opentelemetry.io/docs/specs/otlp/).
	OTLPPath = "/v1/traces"
	// MaxOTLPBytes bounds a request, before and after it is decompressed.
	MaxOTLPBytes = 4 * dc.MiB
	// MaxReceivedBytes bounds the memory for the spans that programs have sent. The oldest go first.
	MaxReceivedBytes = 16 * dc.MiB

	maxOTLPRequests = 4 // that are read and decoded at once, of root and of all others
	// otlpReadTimeout is how long a body may take. It is shorter than the wait of a request for its turn.
	otlpReadTimeout = dc.OpTimeout / 2

	protobufType = "application/x-protobuf"
	jsonType     = "application/json"
	// exportedHeader marks the requests of an exporter, which are not exported again: --otlp may name a node.
	exportedHeader = "Dc-Exported"
)

// A refusal is an error with its HTTP status.
type refusal struct {
	status int
	text   string
}

func (r *refusal) Error() string { return r.text }

func refuse(status int, format string, args ...any) error {
	return &refusal{status, fmt.Sprintf(format, args...)}
}

// ServeHTTP accepts OTLP over HTTP from the principal of the request's context.
func (s *Service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	rejected, err := s.receive(w, r, mediaType)
	status, body := http.StatusOK, exportResponse(rejected, mediaType == jsonType)
	if err != nil {
		status, body = http.StatusBadRequest, errorResponse(err.Error(), mediaType == jsonType)
		if e, ok := errors.AsType[*refusal](err); ok {
			status = e.status
		}
	}
	if mediaType != jsonType {
		mediaType = protobufType
	}
	if status == http.StatusMethodNotAllowed {
		w.Header().Set("Allow", http.MethodPost)
	}
	w.Header().Set("Content-Type", mediaType)
	w.WriteHeader(status)
	_, _ = w.Write(body) // a caller that has gone sends its spans again
}

// receive stores the spans of a request, and returns how many of them were not valid.
func (s *Service) receive(w http.ResponseWriter, r *http.Request, mediaType string) (rejected int, err error) {
	p, err := s.caller(r.Context(), dc.VerbWrite)
	switch {
	case err != nil:
		return 0, refuse(http.StatusForbidden, "%v", err)
	case r.Method != http.MethodPost:
		return 0, refuse(http.StatusMethodNotAllowed, "send spans with POST")
	case mediaType != protobufType && mediaType != jsonType:
		return 0, refuse(http.StatusUnsupportedMediaType, "Content-Type must be %s or %s", protobufType, jsonType)
	}
	ctx, cancel := context.WithTimeout(r.Context(), dc.OpTimeout)
	defer cancel()
	decoding := s.decoding
	if p.UID == 0 {
		decoding = s.rootDecoding
	}
	select {
	case decoding <- struct{}{}:
		defer func() { <-decoding }()
	case <-ctx.Done():
		return 0, refuse(http.StatusServiceUnavailable, "the node is busy with other requests; try again")
	}
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(otlpReadTimeout)) // else the listener's holds
	body, err := readBody(r)
	if errors.Is(err, os.ErrDeadlineExceeded) { // senders do not repeat a request after 408
		return 0, refuse(http.StatusServiceUnavailable, "the body did not arrive within %s", otlpReadTimeout)
	} else if err != nil {
		return 0, err
	}
	data, err := decodeOTLP(body, mediaType == jsonType)
	if err != nil {
		return 0, err
	}
	spans, rejected := convertOTLP(data, s.cfg.Node)
	if s.exporter != nil && r.Header.Get(exportedHeader) == "" && len(spans) > 0 {
		if body, err := proto.Marshal(data); err == nil && !s.exporter.forwardReceived(body, len(spans)) {
			return 0, refuse(http.StatusServiceUnavailable, "the queue for the collector is full; try again")
		}
	}
	s.received.add(spans, p.UID)
	return rejected, nil
}

func readBody(r *http.Request) ([]byte, error) {
	sent := &io.LimitedReader{R: r.Body, N: MaxOTLPBytes + 1}
	var from io.Reader = sent
	switch strings.ToLower(r.Header.Get("Content-Encoding")) {
	case "", "identity":
	case "gzip":
		unzipped, err := gzip.NewReader(sent)
		if err != nil {
			return nil, fmt.Errorf("gzip: %w", err)
		}
		from = io.LimitReader(unzipped, MaxOTLPBytes+1)
	default:
		return nil, refuse(http.StatusUnsupportedMediaType, "Content-Encoding must be gzip or none")
	}
	body, err := io.ReadAll(from)
	if sent.N == 0 || len(body) > MaxOTLPBytes {
		return nil, refuse(http.StatusRequestEntityTooLarge,
			"the request exceeds the limit of %d bytes; send smaller batches", MaxOTLPBytes)
	}
	return body, err
}

// exportResponse encodes an ExportTraceServiceResponse.
func exportResponse(rejected int, asJSON bool) []byte {
	const why = "a span needs a trace id of 16 bytes and a span id of 8 that are not zero"
	switch {
	case rejected == 0 && asJSON:
		return []byte("{}")
	case rejected == 0:
		return nil
	case asJSON:
		return fmt.Appendf(nil, `{"partialSuccess":{"rejectedSpans":"%d","errorMessage":%q}}`, rejected, why)
	}
	partial := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(rejected))
	partial = protowire.AppendString(protowire.AppendTag(partial, 2, protowire.BytesType), why)
	return protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), partial)
}

// errorResponse encodes a google.rpc.Status, of which OTLP uses only the message.
func errorResponse(text string, asJSON bool) []byte {
	text = string(appendEscaped(nil, text, false))
	if asJSON {
		return fmt.Appendf(nil, `{"message":%q}`, text)
	}
	return protowire.AppendString(protowire.AppendTag(nil, 2, protowire.BytesType), text)
}

// receivedSpans holds the newest spans that programs have sent.
type receivedSpans struct {
	mu    sync.Mutex
	spans []receivedSpan // oldest first
	bytes int
}

type receivedSpan struct {
	trace span.ID
	owner uint32
	span  *dcpb.TraceSpan
}

func (r receivedSpan) size() int {
	const overhead = 320
	return overhead + len(r.span.Name) + len(r.span.Text) + len(r.span.Error)
}

// add stores spans for their sender, but those in the trace of a task for the task's owner: a task has no token.
func (r *receivedSpans) add(spans []*dcpb.TraceSpan, sender uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range spans {
		next := receivedSpan{trace: span.IDFromBytes(p.Trace), owner: sender, span: p}
		if owner, ok := next.trace.TaskOwner(); ok {
			next.owner = owner
		}
		r.spans, r.bytes = append(r.spans, next), r.bytes+next.size()
		for r.bytes > MaxReceivedBytes {
			r.bytes -= r.spans[0].size()
			r.spans[0], r.spans = receivedSpan{}, r.spans[1:]
		}
	}
}

// find returns one more than MaxTraceSpans at most, so that the reader can tell that there are more.
func (r *receivedSpans) find(trace span.ID, visible func(owner uint32) bool) (found []*dcpb.TraceSpan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.spans {
		if s.trace == trace && visible(s.owner) && len(found) <= MaxTraceSpans {
			found = append(found, s.span)
		}
	}
	return found
}
