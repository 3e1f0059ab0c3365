package kafka

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
	"missingos/srv/internal/admit"
)

// A conn is a client's connection. One goroutine serves it.
type conn struct {
	*Server
	nc net.Conn
	in *bufio.Reader

	caller   Caller // nil until the client has logged in, unless anonymous callers are allowed
	sasl     saslState
	clientID string // of the present request
	// closing, if a handler sets it, is why the connection ends after the response.
	closing   error
	fetched   int64   // what the present response holds of fetchMemory
	lastFetch reading // see [fetching.reuse]
	// release returns the present request's memory early, for a handler that will wait long and needs it no more.
	release func()

	memory, fetchMemory admit.Share // the caller's, for requests and for responses to Fetch
	coordinators        *coordinators

	otherSoftware bool // it has sent ApiVersions, and not as sarama
	newcomer      newcomer
}

// decodedPerByte is about how much memory kmsg takes for each byte of a request that consists of empty items.
const decodedPerByte = 32

// transferBytes is how much of a request or a response must pass within dc.KafkaTransferTimeout.
const transferBytes = 4 * dc.MiB

func (s *Server) serveConn(ctx context.Context, nc net.Conn, coordinators *coordinators) {
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.Close() })()
	c := &conn{Server: s, nc: nc, in: bufio.NewReader(nc), coordinators: coordinators}
	loginBy := time.Now().Add(dc.KafkaLoginTimeout)
	c.admitAnonymous(ctx)
	for c.closing == nil {
		deadline := loginBy
		if c.caller != nil {
			deadline = time.Now().Add(dc.KafkaIdleTimeout)
		}
		_ = nc.SetDeadline(deadline) // the read fails if it is closed
		if _, err := c.in.Peek(1); err != nil {
			return
		}
		if c.caller != nil {
			_ = nc.SetDeadline(time.Now().Add(dc.KafkaTransferTimeout))
		}
		if err := c.serveRequest(ctx); err != nil {
			c.closing = err
		}
		c.releaseFetched()
	}
	if _, broken := errors.AsType[net.Error](c.closing); !broken && ctx.Err() == nil {
		s.cfg.Log.Info("closing a connection of a Kafka client", "from", nc.RemoteAddr().String(),
			"client", fmt.Sprintf("%.80s", c.clientID), "err", c.closing)
	}
}

// serveRequest reads one request and answers it.
func (c *conn) serveRequest(ctx context.Context) error {
	size, weight, err := c.readSize()
	if err != nil {
		return err
	}
	c.release = func() {}
	if size > dc.MaxKafkaLoginBytes { // smaller ones, such as heartbeats, never wait
		waiting, cancel := context.WithTimeout(ctx, dc.KafkaIdleTimeout)
		defer cancel()
		if c.memory.Acquire(waiting, weight) != nil {
			return errors.New("other requests have used up their memory (MaxKafkaRequestMemory)")
		}
		c.release = sync.OnceFunc(func() { c.memory.Release(weight) })
		defer c.release()
	}
	frame := make([]byte, size)
	for part := range slices.Chunk(frame, transferBytes) {
		if c.caller != nil {
			_ = c.nc.SetReadDeadline(time.Now().Add(dc.KafkaTransferTimeout))
		}
		if _, err := io.ReadFull(c.in, part); err != nil {
			return fmt.Errorf("the request is cut off: %w", err)
		}
	}
	response, err := c.answer(ctx, frame)
	if err != nil || response == nil {
		return err
	}
	binary.BigEndian.PutUint32(response, uint32(len(response)-4))
	for part := range slices.Chunk(response, transferBytes) {
		_ = c.nc.SetWriteDeadline(time.Now().Add(dc.KafkaTransferTimeout))
		if _, err := c.nc.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// readSize returns the size of the next request, and the memory that it will take.
func (c *conn) readSize() (size, weight int64, _ error) {
	head, err := c.in.Peek(6)
	if err != nil {
		return 0, 0, fmt.Errorf("the request is cut off: %w", err)
	}
	size = int64(binary.BigEndian.Uint32(head))
	limit, name, weight := int64(dc.MaxKafkaRequestBytes), "MaxKafkaRequestBytes", size*decodedPerByte
	switch {
	case head[0] == tlsHandshake && head[1] == 3:
		return 0, 0, errors.New("the client speaks TLS, and the listener was started with --no-tls")
	case c.caller == nil:
		limit, name = dc.MaxKafkaLoginBytes, "MaxKafkaLoginBytes"
	case kmsg.Key(binary.BigEndian.Uint16(head[4:])) == kmsg.Produce:
		limit, name, weight = dc.MaxKafkaBurstBytes, "MaxKafkaBurstBytes", size+min(size, dc.MaxKafkaProduceBytes)
	}
	if size > limit {
		return 0, 0, fmt.Errorf("a request of %d bytes exceeds the limit of %d (%s)", size, limit, name)
	}
	_, err = c.in.Discard(4)
	return size, weight, err
}

// tlsHandshake is the first byte that a TLS client sends.
const tlsHandshake = 22

// answer returns the response to a request, after four bytes for its size. It is nil if the request gets none.
func (c *conn) answer(ctx context.Context, frame []byte) ([]byte, error) {
	response := make([]byte, 4)
	if c.sasl == saslBareToken {
		return response, c.login(ctx, frame)
	}
	r := kbin.Reader{Src: frame}
	key, version, correlation := kmsg.Key(r.Int16()), r.Int16(), r.Int32()
	if c.clientID = text(r.NullableString()); !r.Ok() {
		return nil, errors.New("the header of the request is malformed")
	}
	response = kbin.AppendInt32(response, correlation)
	a, known := c.apis[key]
	switch {
	case key == kmsg.ApiVersions && (version < 0 || version > a.newest):
		return c.refuseAPIVersions().AppendTo(response), nil
	case !known || version < 0 || version > a.newest:
		return nil, fmt.Errorf("%s (%d) version %d is not supported", key.Name(), key, version)
	case c.caller == nil && !a.open:
		return nil, fmt.Errorf("%s needs a login with SASL PLAIN; see `dcctl kafka key`", key.Name())
	}
	request := key.Request()
	if request.SetVersion(version); request.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	if key == kmsg.Produce && countPartitions(r, version) > dc.MaxKafkaPartitions {
		return nil, fmt.Errorf("a request names more than %d partitions (MaxKafkaPartitions)", dc.MaxKafkaPartitions)
	}
	if !r.Ok() || request.ReadFrom(r.Src) != nil {
		return nil, fmt.Errorf("%s version %d is malformed", key.Name(), version)
	}
	result, err := c.handle(ctx, a, request)
	if err != nil || result == nil {
		return nil, err
	}
	if result.SetVersion(version); result.IsFlexible() && key != kmsg.ApiVersions {
		response = append(response, 0) // no tagged fields
	}
	return result.AppendTo(response), nil
}

// handle calls a handler as the connection's caller.
func (c *conn) handle(ctx context.Context, a api, request kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*dc.OpTimeout+a.waits)
	defer cancel()
	if !a.open {
		p, err := c.caller(ctx)
		if err != nil {
			return nil, err
		}
		ctx = dc.WithPrincipal(ctx, p)
	}
	return a.handle(c, ctx, request), nil
}

// countPartitions adds up the lengths that the arrays of a Produce request claim, for which kmsg would allocate.
func countPartitions(r kbin.Reader, version int16) (n int64) {
	if version >= 3 {
		r.UnsafeNullableString() // the transactional id
	}
	r.Span(2 + 4) // acks and timeout
	topics := int64(max(0, r.Int32()))
	for n = topics; topics > 0 && n <= dc.MaxKafkaPartitions && r.Ok(); topics-- {
		r.UnsafeString()
		partitions := int64(max(0, r.Int32()))
		for n += partitions; partitions > 0 && n <= dc.MaxKafkaPartitions && r.Ok(); partitions-- {
			r.Int32()
			r.NullableBytes()
		}
	}
	return n
}

// text returns "" for a null string.
func text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// nullable is the inverse of text.
func nullable(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}
