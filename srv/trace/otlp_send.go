package trace

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
)

const (
	firstExportBackoff = time.Second
	maxExportBackoff   = 30 * time.Second
	maxRetryAfter      = 5 * time.Minute // that is obeyed
)

// retriedStatuses are those that OTLP lets a client retry.
var retriedStatuses = []int{
	http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// An exportReply is what became of one try of a request.
type exportReply struct {
	err        error
	rejected   int // spans, of a request that has succeeded
	retry      bool
	retryAfter time.Duration
}

// send posts the queued requests, and repeats each for as long as the queue has room. It logs only when the collector
// begins to fail, and when it works again.
func (e *exporter) send(ctx context.Context) {
	defer e.client.CloseIdleConnections()
	backoff := retry.Backoff{First: firstExportBackoff, Max: maxExportBackoff, Jitter: retry.Below}
	for failing := false; ; {
		var r exportRequest
		select {
		case r = <-e.queue:
		case <-ctx.Done():
			return
		}
		e.overflowed.Store(false)
		var reply exportReply
		for again := true; again; {
			reply = e.post(ctx, r.body)
			e.report(ctx, reply)
			if reply.err != nil && !failing && ctx.Err() == nil {
				e.s.cfg.Log.Warn("cannot export spans", "err", reply.err)
			} else if reply.err == nil && failing {
				e.s.cfg.Log.Info("exporting spans again")
			}
			if failing = reply.err != nil; !reply.retry {
				backoff.Reset()
				break
			}
			again = retry.Sleep(ctx, max(reply.retryAfter, backoff.Next())) && !e.overflowed.Load()
		}
		e.queuedBytes.Add(-int64(len(r.body)))
		dropped := r.spans
		if reply.err == nil || reply.rejected > 0 {
			dropped = min(reply.rejected, r.spans)
		}
		e.sent.Add(uint64(r.spans - dropped))
		e.dropped.Add(uint64(dropped))
	}
}

func (e *exporter) post(ctx context.Context, body []byte) exportReply {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, e.url, bytes.NewReader(body))
	if err != nil {
		return exportReply{err: err}
	}
	r.Header.Set("Content-Type", protobufType)
	r.Header.Set(exportedHeader, "1")
	reply, err := e.client.Do(r)
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err // the URL may hold a secret
	}
	if err != nil {
		return exportReply{err: err, retry: true}
	}
	defer reply.Body.Close()
	answer, _ := io.ReadAll(io.LimitReader(reply.Body, 64*dc.KiB)) // the status has said whether it was taken
	if reply.StatusCode/100 != 2 {
		return exportReply{
			err:        fmt.Errorf("the collector answered %s", reply.Status),
			retry:      slices.Contains(retriedStatuses, reply.StatusCode),
			retryAfter: min(retry.After(reply.Header.Get("Retry-After")), maxRetryAfter),
		}
	}
	if rejected, why := partialSuccess(answer); rejected > 0 {
		return exportReply{rejected: rejected, err: fmt.Errorf("the collector rejected %d: %.200q", rejected, why)}
	}
	return exportReply{}
}

// partialSuccess decodes an ExportTraceServiceResponse.
func partialSuccess(response []byte) (rejected int, why []byte) {
	partial, _ := protowire.ConsumeBytes(wireField(response, 1, protowire.BytesType))
	count, _ := protowire.ConsumeVarint(wireField(partial, 1, protowire.VarintType))
	why, _ = protowire.ConsumeBytes(wireField(partial, 2, protowire.BytesType))
	return int(max(0, int64(count))), why
}

// wireField returns a message from the value of one of its fields on, or nil.
func wireField(message []byte, want protowire.Number, wantType protowire.Type) []byte {
	for len(message) > 0 {
		number, kind, n := protowire.ConsumeField(message)
		if n < 0 {
			break
		}
		if number == want && kind == wantType {
			_, _, tag := protowire.ConsumeTag(message)
			return message[tag:n]
		}
		message = message[n:]
	}
	return nil
}

// report counts an error that is worth another attempt as an outage of the collector.
func (e *exporter) report(ctx context.Context, reply exportReply) {
	err := reply.err
	if err != nil && reply.retry {
		err = dc.Errorf(dc.Unavailable, "", "", "%w", err)
	}
	unattended.SpanExport.Report(ctx, e.s.cfg.Log, "export spans", err)
}
