package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"missingos/scheduler/driver/proxy"
)

type message = wrapperspb.StringValue

// A grpcTask has a method for each thing that a server can do.
type grpcTask struct {
	proxy.Endpoint
	*grpc.Server
	calls atomic.Int64
	waits chan string // what the method Wait sees
}

func (r *rig) grpcTask() *grpcTask {
	l := must(net.Listen("tcp4", "127.0.0.1:0"))
	task := &grpcTask{Endpoint: proxy.Endpoint{Address: l.Addr().String()}, waits: make(chan string, 100)}
	task.Server = grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		task.calls.Add(1)
		return task.serve(s)
	}))
	go func() { _ = task.Serve(l) }()
	r.Cleanup(task.Stop)
	return task
}

func (task *grpcTask) serve(s grpc.ServerStream) error {
	ctx, m := s.Context(), new(message)
	switch method, _ := grpc.Method(ctx); strings.TrimPrefix(method, "/t/") {
	case "Metadata":
		in, _ := metadata.FromIncomingContext(ctx)
		_ = s.SetHeader(metadata.MD{"text": in["text"], "raw-bin": in["raw-bin"], "authority": in[":authority"]})
		s.SetTrailer(metadata.MD{"text": {"last"}, "raw-bin": in["raw-bin"]})
		fallthrough
	case "Echo":
		for s.RecvMsg(m) == nil {
			_ = s.SendMsg(m)
		}
	case "Join":
		var all string
		for s.RecvMsg(m) == nil {
			all += m.Value
		}
		return s.SendMsg(wrapperspb.String(all))
	case "Split":
		_ = s.RecvMsg(m)
		for word := range strings.FieldsSeq(m.Value) {
			_ = s.SendMsg(wrapperspb.String(word))
		}
	case "Flood":
		for s.SendMsg(wrapperspb.String(strings.Repeat("x", 1<<16))) == nil {
		}
	case "FailLate":
		_ = s.RecvMsg(m)
		_ = s.SendMsg(m)
		fallthrough
	case "Fail":
		s.SetTrailer(metadata.Pairs("why", "because"))
		return must(status.New(codes.DataLoss, "100% über").WithDetails(wrapperspb.String("detail"))).Err()
	case "Wait":
		_, limited := ctx.Deadline()
		task.waits <- fmt.Sprint("deadline ", limited)
		<-ctx.Done()
		task.waits <- "ended"
		return status.FromContextError(ctx.Err()).Err()
	default:
		return status.Error(codes.Unimplemented, "no such method")
	}
	return nil
}

// A caller is grpc-go with its default settings.
type caller struct {
	*grpc.ClientConn
	ctx context.Context
}

func (r *rig) caller(url, host string) caller {
	security := insecure.NewCredentials()
	target, secure := strings.CutPrefix(strings.TrimPrefix(url, "http://"), "https://")
	if secure {
		security = credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})
	}
	c := must(grpc.NewClient(target, grpc.WithTransportCredentials(security), grpc.WithAuthority(host)))
	ctx, cancel := context.WithCancel(r.Context())
	hung := time.AfterFunc(2*time.Minute, cancel)
	r.Cleanup(func() { hung.Stop(); cancel(); c.Close() })
	return caller{c, ctx}
}

func (c caller) unary(method, text string) string {
	var m message
	if err := c.Invoke(c.ctx, "/t/"+method, wrapperspb.String(text), &m); err != nil {
		return describe(err)
	}
	return m.Value
}

func describe(err error) string {
	if err == io.EOF {
		return "OK"
	}
	s := status.Convert(err)
	return fmt.Sprint(s.Code(), ": ", s.Message(), s.Details())
}

type stream struct{ grpc.ClientStream }

func (c caller) open(method string, texts ...string) stream {
	s := stream{must(c.NewStream(c.ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/t/"+method))}
	for _, text := range texts {
		_ = s.SendMsg(wrapperspb.String(text))
	}
	return s
}

// next gives a message, or the status.
func (s stream) next() string {
	var m message
	if err := s.RecvMsg(&m); err != nil {
		return describe(err)
	}
	return m.Value
}

func (s stream) ask(text string) string {
	_ = s.SendMsg(wrapperspb.String(text))
	return s.next()
}

// rest gives all that the client can see, up to the end of the call. The header of a trailers-only answer is nil.
func (s stream) rest() (text string) {
	for m := new(message); ; text += m.Value + "," {
		if err := s.RecvMsg(m); err != nil {
			header, _ := s.Header()
			type plain map[string][]string // metadata.MD hides its values
			return fmt.Sprint(text, describe(err), " ", header == nil, " ", plain(header), " ", plain(s.Trailer()))
		}
	}
}

func (s stream) finish() string {
	_ = s.CloseSend()
	return s.rest()
}

// converse makes each kind of call, and tells what both ends have seen.
func (c caller) converse(task *grpcTask) []string {
	large := strings.Repeat("0123456789", 300_000)
	echo, tagged := c.open("Echo"), c
	tagged.ctx = metadata.AppendToOutgoingContext(c.ctx, "text", "a, b", "text", "c", "raw-bin", "\x00\xff")
	seen := []string{
		c.unary("Echo", "one"), c.unary("Echo", ""), fmt.Sprint(c.unary("Echo", large) == large),
		c.unary("Fail", ""), c.unary("Missing", ""),
		echo.ask("ping"), echo.ask("pong"), echo.finish(), c.open("Echo").finish(),
		c.open("Join", "a", "b", "c").finish(), c.open("Split", "a b c").finish(),
		tagged.open("Metadata", "m").finish(),
		// The task ends these while the client could still send.
		c.open("Split", "a b").rest(), c.open("Fail").rest(), c.open("FailLate", "first").rest(),
	}
	limited, cancel := context.WithTimeout(c.ctx, 2*time.Second)
	defer cancel()
	code, _, _ := strings.Cut(caller{c.ClientConn, limited}.unary("Wait", ""), ":")
	seen = append(seen, code, <-task.waits, <-task.waits)
	unlimited, cancel := context.WithCancel(c.ctx)
	waiting := caller{c.ClientConn, unlimited}.open("Wait")
	seen = append(seen, <-task.waits)
	cancel()
	return append(seen, waiting.next(), <-task.waits)
}

func TestCallsPassAsOnADirectConnection(t *testing.T) {
	r := newRig(t)
	task := r.grpcTask()
	r.set(routeTo("a", "/", task.Endpoint))
	want := strings.Join(r.caller(task.Address, "a").converse(task), "\n")
	r.want(want, "one\n\ntrue\nDataLoss: 100% über[value:")
	for _, url := range []string{r.plain, r.secure} {
		if got := strings.Join(r.caller(url, "a").converse(task), "\n"); got != want {
			t.Errorf("%s:\n%s\n\ndirect:\n%s", url, got, want)
		}
	}
}

func TestErrorsOfTheIngressAreStatuses(t *testing.T) {
	r := newRig(t)
	slow, secured := routeTo("slow", "/", r.grpcTask().Endpoint), routeTo("tls", "/")
	slow.Timeout, secured.Certificate = time.Millisecond, "secret/0/missing"
	r.set(slow, secured, routeTo("none", "/"), routeTo("mute", "/", r.rawTask(func(net.Conn, *bufio.Reader) {})))
	var all sync.WaitGroup
	for host, want := range map[string]string{
		"other": "Unimplemented: the ingress has no route",
		"tls":   "FailedPrecondition: this host needs TLS, at port 8443",
		"none":  "Unavailable: no task of the service is ready",
		"mute":  "Unavailable: no task of the service is ready",
		"slow":  "DeadlineExceeded: the service has not answered in time",
	} {
		all.Go(func() { r.want(r.caller(r.plain, host).unary("Wait", ""), want) })
	}
	all.Wait()
	c := r.caller(r.secure, "slow")
	r.want(c.unary("../x", ""), "Internal: the ingress takes only paths")
	r.requests.Add(MaxRequests)
	r.want(c.open("Echo").rest(), "Unavailable: the ingress has too many requests (MaxRequests)[] true")
}

func TestAStreamMayPauseBeyondEveryTimeout(t *testing.T) {
	r := newRig(t)
	r.bodyTimeout = time.Millisecond
	route := routeTo("a", "/", r.grpcTask().Endpoint)
	route.Timeout = headerTimeout / 2
	r.set(route)
	var unanswered, answered []stream
	for _, url := range []string{r.plain, r.secure} {
		c := r.caller(url, "a")
		unanswered, answered = append(unanswered, c.open("Join", "a")), append(answered, c.open("Echo"))
		r.want(answered[len(answered)-1].ask("before"), "before")
	}
	time.Sleep(max(headerTimeout, callSilenceTimeout) + time.Second)
	for i := range answered {
		r.want(answered[i].ask("after"), "after")
		r.want(unanswered[i].finish(), "a,OK")
	}
}

func TestTheCallsOfOneConnectionSpreadAndReuseConnections(t *testing.T) {
	r := newRig(t)
	tasks := []*grpcTask{r.grpcTask(), r.grpcTask(), r.grpcTask()}
	r.set(routeTo("a", "/", tasks[0].Endpoint, tasks[1].Endpoint, tasks[2].Endpoint))
	c := r.caller(r.secure, "a")
	first := map[*backend]*callConnection{}
	for range 10 {
		for range tasks {
			r.want(c.unary("Echo", "x"), "x")
		}
		for _, b := range r.table.Load().backends {
			idle := b.takeIdleForCall()
			if idle == nil || first[b] != nil && first[b] != idle {
				t.Fatal("a connection was not kept")
			}
			first[b] = idle
			idle.release(true)
		}
	}
	for _, task := range tasks {
		r.want(fmt.Sprint(task.calls.Load(), "."), "10.")
	}
	r.set()
	for _, idle := range first {
		if idle.Err() == nil {
			t.Error("a connection to a task that is no longer listed is open")
		}
	}
}

func TestAStalledStreamHoldsUpNoOtherCall(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.grpcTask().Endpoint))
	c := r.caller(r.secure, "a")
	c.open("Flood")
	large := strings.Repeat("x", 3<<20)
	c.open("Wait", large)
	for range 5 {
		if got := c.unary("Echo", large); got != large {
			t.Fatalf("got %.100q", got)
		}
	}
}

func TestATaskThatDiesEndsItsCallsAsUnavailable(t *testing.T) {
	r := newRig(t)
	task, other := r.grpcTask(), r.grpcTask()
	r.set(routeTo("a", "/", task.Endpoint))
	c := r.caller(r.secure, "a")
	answered, unanswered := c.open("Echo"), c.open("Wait", "order")
	r.want(answered.ask("x"), "x")
	<-task.waits
	r.set(routeTo("a", "/", task.Endpoint, other.Endpoint))
	task.Stop()
	r.want(answered.next(), "Unavailable: the service has not finished")
	r.want(unanswered.next(), "Unavailable: the service has not answered")
	r.want(fmt.Sprint(other.calls.Load()), "0")
	for range 4 {
		r.want(c.unary("Echo", "x"), "x")
	}
}

// framingTask calls end when it has the first DATA of a stream.
func (r *rig) framingTask(end func(*http2.Framer, uint32)) proxy.Endpoint {
	return r.rawTask(func(c net.Conn, in *bufio.Reader) {
		_, _ = in.Discard(len(http2.ClientPreface))
		frames, last := http2.NewFramer(c, in), uint32(0)
		_ = frames.WriteSettings()
		for f, err := frames.ReadFrame(); err == nil; f, err = frames.ReadFrame() {
			if h := f.Header(); h.Type == http2.FrameData && h.StreamID > last {
				last = h.StreamID
				end(frames, last)
			}
		}
	})
}

func TestOnlyACallThatNoTaskHasBegunIsSentAgain(t *testing.T) {
	r := newRig(t)
	reset := func(code http2.ErrCode) func(*http2.Framer, uint32) {
		return func(f *http2.Framer, id uint32) { _ = f.WriteRSTStream(id, code) }
	}
	for _, tc := range []struct {
		end  func(*http2.Framer, uint32)
		want string
	}{
		{reset(http2.ErrCodeRefusedStream), "order"},
		{func(f *http2.Framer, _ uint32) { _ = f.WriteGoAway(0, http2.ErrCodeNo, nil) }, "order"},
		{reset(http2.ErrCodeProtocol), "Internal"},
		{reset(http2.ErrCodeCancel), "Canceled"},
		{reset(http2.ErrCodeEnhanceYourCalm), "ResourceExhausted"},
		{func(f *http2.Framer, id uint32) {
			_ = f.WriteGoAway(id, http2.ErrCodeNo, nil)
			_ = f.WriteRSTStream(id, http2.ErrCodeInternal)
		}, "Internal"},
	} {
		good := r.grpcTask()
		r.set()
		r.set(routeTo("a", "/", good.Endpoint, r.framingTask(tc.end))) // the second has the first turn
		s := r.caller(r.plain, "a").open("Echo")
		r.want(s.ask("order"), tc.want)
		if tc.want == "order" {
			r.want(s.ask("more")+s.finish(), "moreOK")
			r.want(fmt.Sprint(good.calls.Load(), r.table.Load().hosts["a"].routes[0].retries.Load()), "1 1")
		} else {
			r.want(fmt.Sprint(good.calls.Load()), "0")
		}
	}
	var refused atomic.Int32
	r.set(routeTo("a", "/", r.framingTask(func(f *http2.Framer, id uint32) {
		refused.Add(1)
		reset(http2.ErrCodeRefusedStream)(f, id)
	})))
	r.want(r.caller(r.plain, "a").unary("Echo", "x"), "Unavailable")
	r.want(fmt.Sprint(refused.Load()), fmt.Sprint(maxSends))
}

func TestALongCallIsNotKept(t *testing.T) {
	for _, size := range []int{maxReplayBytes, maxReplayBytes + 1} {
		sent := bytes.Repeat([]byte("abc"), size)[:size]
		m := readMessages(io.NopCloser(bytes.NewReader(sent)))
		must(io.ReadAll(m.fromStart()))
		if m.canReplay() != (size == maxReplayBytes) {
			t.Errorf("%d bytes: canReplay is %v", size, m.canReplay())
		} else if m.canReplay() && !bytes.Equal(must(io.ReadAll(m.fromStart())), sent) {
			t.Error("the second attempt gets other bytes")
		}
		m.end()
	}
}

func TestTasksOfHTTP1KeepTheirCallsAndGRPCWeb(t *testing.T) {
	r := newRig(t)
	var served [2]atomic.Int32
	task := func(i int) proxy.Endpoint {
		return r.task(func(w http.ResponseWriter, q *http.Request) {
			if q.Method == "PRI" {
				return
			}
			served[i].Add(1)
			w.Header().Set("Content-Type", q.Header.Get("Content-Type"))
			w.Header().Set("Trailer", "Grpc-Status")
			_, _ = w.Write(must(io.ReadAll(q.Body)))
			w.Header().Set("Grpc-Status", "0")
		})
	}
	r.set(routeTo("a", "/", task(0), task(1)))
	c := r.caller(r.secure, "a")
	for range 4 {
		r.want(c.unary("Echo", "x"), "x")
	}
	r.want(fmt.Sprint(served[0].Load(), served[1].Load()), "2 2")
	for _, kind := range []string{"application/grpc-web", "application/grpc-web-text", "application/grpc-web+proto"} {
		for host, want := range map[string]string{"a": "200 body", "other": "404"} {
			q := r.request("POST", r.secure, host, strings.NewReader("body"))
			q.Header.Set("Content-Type", kind)
			r.want(r.do(q), want)
		}
	}
}

func TestCallsAreCountedByTheirStatus(t *testing.T) {
	r := newRig(t)
	var log, metrics strings.Builder
	r.log.out = &log
	task := r.grpcTask()
	r.set(routeTo("a", "/", task.Endpoint))
	c := r.caller(r.secure, "a")
	c.unary("Echo", "abc")
	c.unary("Fail", "")
	c.open("FailLate", "x").rest()
	r.caller(r.secure, "other").unary("Echo", "")
	c.open("Wait")
	<-task.waits
	c.Close()
	r.await("the cancelled call is counted", func() bool {
		return r.table.Load().hosts["a"].routes[0].classes[4].Load() > 0
	})
	r.writeMetrics(&metrics)
	for _, want := range []string{`code="2xx"} 1`, `code="4xx"} 1`, `code="5xx"} 2`} {
		if !strings.Contains(metrics.String(), `service="web",`+want) {
			t.Errorf("the metrics lack %s:\n%s", want, &metrics)
		}
	}
	for _, want := range []string{
		`"/t/Echo" status=200 bytes=10 .* grpc=0\n`, `"/t/Fail" status=500 bytes=0 .* grpc=15\n`,
		`"/t/FailLate" status=500 .* grpc=15\n`, `"/t/Wait" status=499 .* grpc=1 `, `status=404 .* grpc=12\n`,
	} {
		r.await("the log has "+want, func() bool {
			r.log.flush()
			r.log.writing.Lock()
			defer r.log.writing.Unlock()
			return regexp.MustCompile(want).MatchString(log.String())
		})
	}
}

func TestAServerThatStopsFinishesItsStreams(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.grpcTask().Endpoint))
	c := r.caller(r.secure, "a")
	s := c.open("Echo")
	r.want(s.ask("before"), "before")
	go r.stop()
	r.await("the server drains", r.draining.Load)
	for range 20 {
		r.want(c.unary("Echo", "x"), "x")
	}
	r.want(fmt.Sprint(len(r.connections)), "1") // no GOAWAY has made the client open another
	r.want(s.ask("after")+s.finish(), "afterOK")
}
