package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"missingos/scheduler/driver/proxy"
)

// http1Task takes gRPC in HTTP/1.1, and leaves the preface of HTTP/2 to another function.
func (r *rig) http1Task(preface func(net.Conn, *bufio.Reader)) proxy.Endpoint {
	return r.rawTask(func(c net.Conn, in *bufio.Reader) {
		if start, _ := in.Peek(3); string(start) == "PRI" {
			preface(c, in)
		} else if q, err := http.ReadRequest(in); err == nil {
			body, _ := io.ReadAll(q.Body)
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Type: application/grpc\r\nConnection: close\r\n"+
				"Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\nGrpc-Status: 0\r\n\r\n", len(body), body)
		}
	})
}

func staySilent(_ net.Conn, in *bufio.Reader) { _, _ = io.Copy(io.Discard, in) }

func TestATaskOfHTTP1NeedNotAnswerThePreface(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("closes", "/", r.http1Task(func(net.Conn, *bufio.Reader) {})),
		routeTo("silent", "/", r.http1Task(staySilent)))
	r.want(r.caller(r.plain, "closes").unary("Echo", "x"), "x")
	// No call has the time to wait for the preface.
	c := r.caller(r.plain, "silent")
	r.await("a call passes", func() bool {
		ctx, cancel := context.WithTimeout(c.ctx, handshakeTimeout/6)
		defer cancel()
		return caller{c.ClientConn, ctx}.unary("Echo", "x") == "x"
	})
}

func TestATaskThatMissesOnePrefaceStillGetsHTTP2(t *testing.T) {
	r := newRig(t)
	task := r.grpcTask()
	var missed atomic.Bool
	r.set(routeTo("a", "/", r.http1Task(func(c net.Conn, in *bufio.Reader) {
		if missed.Swap(true) {
			out := must(net.Dial("tcp4", task.Address))
			go func() { _, _ = io.Copy(out, in); out.Close() }()
			_, _ = io.Copy(c, out)
		}
	})))
	r.want(r.caller(r.plain, "a").unary("Split", "a"), "a")
	r.want(fmt.Sprint(task.calls.Load()), "1")
}

func TestATaskOfHTTP1IsAskedAgain(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.grpcTask().Endpoint))
	r.table.Load().hosts["a"].routes[0].backends[0].http1Until.Store(new(time.Now()))
	c := r.caller(r.plain, "a")
	r.await("a call passes", func() bool { return c.unary("Echo", "x") == "x" })
}

func answerCall(f *http2.Framer, id uint32, end bool) {
	var block bytes.Buffer
	fields := hpack.NewEncoder(&block)
	_ = fields.WriteField(hpack.HeaderField{Name: ":status", Value: "200"})
	_ = fields.WriteField(hpack.HeaderField{Name: "content-type", Value: "application/grpc"})
	_ = f.WriteHeaders(http2.HeadersFrameParam{
		StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: end,
	})
}

// headerTask answers with a header, and never gives more than the first window.
func (r *rig) headerTask() proxy.Endpoint {
	return r.framingTask(func(f *http2.Framer, id uint32) { answerCall(f, id, false) })
}

func TestACallEndsIfItsTaskLeavesItUnread(t *testing.T) {
	r := newRig(t)
	r.bodyTimeout = time.Millisecond
	mute, begun := routeTo("mute", "/", r.grpcTask().Endpoint), routeTo("begun", "/", r.headerTask())
	mute.Timeout, begun.Timeout = time.Second, time.Second
	r.set(mute, begun)
	large := strings.Repeat("x", 1<<20)
	unanswered := r.caller(r.plain, "mute").open("Wait", large)
	answered := r.caller(r.plain, "begun").open("Wait", large)
	r.want(unanswered.finish(), "DeadlineExceeded: the service has not answered in time")
	r.want(answered.finish(), "Unavailable: the service has not finished its answer")
}

func TestCancellingEndsACallThatItsTaskLeavesUnread(t *testing.T) {
	r := newRig(t)
	r.bodyTimeout = time.Hour
	r.set(routeTo("a", "/", r.headerTask()))
	c := r.caller(r.plain, "a")
	must(c.open("Wait", strings.Repeat("x", 1<<20)).Header())
	time.Sleep(100 * time.Millisecond) // for the window to fill
	c.Close()
	r.await("the call has ended", func() bool { return r.requests.Load() == 0 })
}

func TestAClosedConnectionForCallsIsNotKept(t *testing.T) {
	r := newRig(t)
	task := r.grpcTask()
	r.set(routeTo("a", "/", task.Endpoint))
	r.want(r.caller(r.plain, "a").unary("Echo", "x"), "x")
	task.Stop()
	b := r.table.Load().hosts["a"].routes[0].backends[0]
	r.await("the connection is dropped", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return len(b.idleForCalls) == 0
	})
}

// For as long as a request is open, net/http holds a buffer of the size of the frames that it may send.
func TestATaskCannotAskForLargeFrames(t *testing.T) {
	r := newRig(t)
	largest := make(chan uint32, 1)
	r.set(routeTo("a", "/", r.rawTask(func(c net.Conn, in *bufio.Reader) {
		_, _ = in.Discard(len(http2.ClientPreface))
		frames, size := http2.NewFramer(c, in), uint32(0)
		_ = frames.WriteSettings(http2.Setting{ID: http2.SettingMaxFrameSize, Val: 4 << 20},
			http2.Setting{ID: http2.SettingInitialWindowSize, Val: 4 << 20})
		_ = frames.WriteWindowUpdate(0, 4<<20)
		for f, err := frames.ReadFrame(); err == nil; f, err = frames.ReadFrame() {
			if data, ok := f.(*http2.DataFrame); ok {
				if size = max(size, data.Length); data.StreamEnded() {
					largest <- size
					answerCall(frames, data.StreamID, true)
				}
			}
		}
	})))
	c := r.caller(r.plain, "a")
	c.unary("Echo", "") // the first call may begin before the settings apply
	<-largest
	c.unary("Echo", strings.Repeat("x", 3<<20))
	r.want(fmt.Sprint(<-largest), "16384")
}

func TestAConnectionOfAClientCanSendLittleThatNoTaskReads(t *testing.T) {
	r := newRig(t)
	r.set()
	c := must(net.Dial("tcp4", strings.TrimPrefix(r.plain, "http://")))
	defer c.Close()
	must(io.WriteString(c, http2.ClientPreface))
	frames := http2.NewFramer(c, c)
	_ = frames.WriteSettings()
	for {
		if update, ok := must(frames.ReadFrame()).(*http2.WindowUpdateFrame); ok {
			if update.Increment > 2<<20 {
				t.Errorf("the window grows by %d bytes", update.Increment)
			}
			return
		}
	}
}

func FuzzPrefacedConn(f *testing.F) {
	f.Add([]byte("\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x40\x00\x00"))
	f.Add([]byte("\x00\x00\x06\x00\x00\x00\x00\x00\x01\x00\x05\x00\x40\x00\x00"))
	f.Fuzz(func(t *testing.T, sent []byte) {
		c := prefacedConn{
			in: bufio.NewReader(iotest.HalfReader(bytes.NewReader(sent))), awaitPreface: func() error { return nil },
		}
		got, _ := io.ReadAll(&c)
		before, after := http2.NewFramer(nil, bytes.NewReader(sent)), http2.NewFramer(nil, bytes.NewReader(got))
		for want, err := before.ReadFrame(); err == nil; want, err = before.ReadFrame() {
			if settings, ok := want.(*http2.SettingsFrame); ok && settings.NumSettings() > 100 {
				return
			}
			switch frame := must(after.ReadFrame()).(type) {
			case *http2.SettingsFrame:
				if size, ok := frame.Value(http2.SettingMaxFrameSize); ok && size != callFrameBytes {
					t.Errorf("frames may have %d bytes", size)
				}
			case *http2.DataFrame:
				if !bytes.Equal(frame.Data(), want.(*http2.DataFrame).Data()) {
					t.Error("data has changed")
				}
			}
		}
	})
}
