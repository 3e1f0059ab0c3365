package main

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/sys/unix"
)

func (b *budget) left() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.free
}

// An uploader is a client of HTTP/2 with one request, and knows its window.
type uploader struct {
	net.Conn
	frames            *http2.Framer
	window, maxFrames int
}

func (r *rig) uploader(url string) *uploader {
	scheme, address, _ := strings.Cut(url, "://")
	c := must(net.Dial("tcp4", address))
	if scheme == "https" {
		c = tls.Client(c, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	}
	r.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(2 * time.Minute))
	must(io.WriteString(c, http2.ClientPreface))
	u := &uploader{Conn: c, frames: http2.NewFramer(c, c)}
	_ = u.frames.WriteSettings()
	settings := must(u.frames.ReadFrame()).(*http2.SettingsFrame)
	window, _ := settings.Value(http2.SettingInitialWindowSize)
	frames, _ := settings.Value(http2.SettingMaxFrameSize)
	u.window, u.maxFrames = int(window), int(frames)
	_ = u.frames.WriteSettingsAck()
	var block bytes.Buffer
	fields := hpack.NewEncoder(&block)
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", scheme}, {":authority", "a"}, {":path", "/"}} {
		_ = fields.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
	}
	_ = u.frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true})
	return u
}

// send returns when the task has been sent all pieces. Each is large enough for net/http to report it at once.
func (u *uploader) send(pieces int) {
	piece := make([]byte, 16<<10)
	for range pieces {
		_ = u.frames.WriteData(1, false, piece)
		before := u.window
		u.window -= len(piece)
		for u.window < before {
			u.note(must(u.frames.ReadFrame()))
		}
		_ = u.frames.WritePing(false, [8]byte{})
		for f := must(u.frames.ReadFrame()); f.Header().Type != http2.FramePing; f = must(u.frames.ReadFrame()) {
			u.note(f)
		}
	}
}

func (u *uploader) note(f http2.Frame) {
	if update, ok := f.(*http2.WindowUpdateFrame); ok && update.StreamID == 1 {
		u.window += int(update.Increment)
	}
}

// sink reads whole bodies, and never answers.
func (r *rig) sink() {
	r.set(routeTo("a", "/", r.task(func(_ http.ResponseWriter, q *http.Request) {
		_, _ = io.Copy(io.Discard, q.Body)
		<-q.Context().Done()
	})))
}

func TestAllRequestsOfANodeCanSendLittleThatNoTaskReads(t *testing.T) {
	r := newRig(t)
	r.sink()
	const spare = 3 << 19
	r.windowBudget.take(windowBudgetBytes - spare)
	var windows []int
	for _, url := range []string{r.plain, r.secure, r.plain, r.secure} {
		u := r.uploader(url)
		if most := MaxRequests * (u.window + u.maxFrames); most > memoryLimit/2 {
			t.Fatalf("new requests can send %d MiB", most>>20)
		}
		u.send(80)
		windows = append(windows, u.window)
	}
	rest := spare - (maxWindowBytes - firstWindowBytes)
	want := []int{maxWindowBytes, firstWindowBytes + rest, firstWindowBytes, firstWindowBytes}
	if !slices.Equal(windows, want) {
		t.Errorf("the windows are %v, want %v", windows, want)
	}
}

func TestAWindowIsFreeForOthersWhenItsBodyEnds(t *testing.T) {
	r := newRig(t)
	r.sink()
	for name, end := range map[string]func(*uploader){
		"its end":       func(u *uploader) { _ = u.frames.WriteData(1, true, nil) },
		"a reset":       func(u *uploader) { _ = u.frames.WriteRSTStream(1, http2.ErrCodeCancel) },
		"a close":       func(u *uploader) { u.Close() },
		"a wrong frame": func(u *uploader) { _ = u.frames.WriteWindowUpdate(1, 1<<31-1) }, // the ingress resets it
	} {
		u := r.uploader(r.secure)
		u.send(4)
		if r.windowBudget.left() == windowBudgetBytes {
			t.Fatal("the window has not grown")
		}
		end(u)
		r.await("the window is free after "+name, func() bool { return r.windowBudget.left() == windowBudgetBytes })
	}
}

func TestUploadsPassWithAndWithoutMemoryForTheirWindows(t *testing.T) {
	r := newRig(t)
	r.set(routeTo("a", "/", r.task(func(w http.ResponseWriter, q *http.Request) {
		fmt.Fprintf(w, "%x", sha256.Sum256(must(io.ReadAll(q.Body))))
	})))
	body := make([]byte, 5<<20)
	must(rand.NewChaCha8([32]byte{}).Read(body))
	for range 2 {
		got := r.do(r.request("POST", r.secure, "a", bytes.NewReader(body)))
		r.want(got, fmt.Sprintf("200 %x", sha256.Sum256(body)))
		if taken := r.windowBudget.take(windowBudgetBytes); taken != 0 && taken != windowBudgetBytes {
			t.Errorf("a request that has ended holds %d bytes", windowBudgetBytes-taken)
		}
	}
}

// A playedConn reads from a recording.
type playedConn struct {
	halfCloser
	io.Reader
}

func (c playedConn) Read(p []byte) (int, error) { return c.Reader.Read(p) }

func TestAClientThatIgnoresItsLimitsIsCutOff(t *testing.T) {
	for want, write := range map[error]func(*http2.Framer){
		errBeyondWindow: func(f *http2.Framer) {
			_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1})
			_ = f.WriteData(1, false, make([]byte, firstWindowBytes))
			_ = f.WriteData(1, false, []byte{0})
		},
		errTooManyWindows: func(f *http2.Framer) {
			for i := range uint32(maxWindows + 1) {
				_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1})
			}
		},
	} {
		sent := bytes.NewBufferString(http2.ClientPreface)
		write(http2.NewFramer(sent, nil))
		if _, err := io.ReadAll(newWindowedConn(playedConn{Reader: sent}, &budget{})); err != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestTheKernelKeepsLittleOfABodyThatItsTaskDoesNotRead(t *testing.T) {
	l := must(net.Listen("tcp4", "127.0.0.1:0"))
	defer l.Close()
	b := &backend{backendKey: backendKey{address: l.Addr().String()}}
	c := must(b.dial(t.Context(), nil))
	defer c.close()
	_ = c.raw.Control(func(fd uintptr) {
		for piece := make([]byte, bufferBytes); ; {
			if _, err := unix.Write(int(fd), piece); err != nil {
				break
			}
		}
		if unsent := must(unix.IoctlGetInt(int(fd), unix.SIOCOUTQNSD)); unsent > 128<<10 {
			t.Errorf("%d bytes wait in the socket", unsent)
		}
	})
}

func TestAllCallsOfANodeKeepLittleToSendItAgain(t *testing.T) {
	shared := &budget{free: maxReplayBytes}
	read := func(size int) *messages {
		m := readMessages(io.NopCloser(bytes.NewReader(make([]byte, size))))
		m.budget = shared
		must(io.ReadAll(m.fromStart()))
		return m
	}
	first, second, small := read(maxReplayBytes), read(maxReplayBytes), read(ownReplayBytes)
	if !first.canReplay() || second.canReplay() || !small.canReplay() {
		t.Errorf("can be sent again: %v, %v, %v", first.canReplay(), second.canReplay(), small.canReplay())
	}
	for _, m := range []*messages{first, second, small} {
		m.end()
	}
	if shared.left() != maxReplayBytes {
		t.Errorf("%d bytes are free after all calls", shared.left())
	}
}

func FuzzFrameScanner(f *testing.F) {
	f.Add([]byte("\x00\x00\x04\x08\x00\x00\x00\x00\x01\x00\x00\x10\x00\x00\x00\x00\x00\x01\x00\x00\x00\x01"), uint8(1))
	f.Fuzz(func(t *testing.T, sent []byte, cut uint8) {
		var s frameScanner
		var got []frame
		for piece := range slices.Chunk(sent, int(cut)+1) {
			for len(piece) > 0 {
				n, found, complete := s.scan(piece)
				piece = piece[n:]
				if complete {
					got = append(got, found)
				}
			}
		}
		frames := http2.NewFramer(nil, bytes.NewReader(sent))
		for want, err := frames.ReadFrame(); err == nil; want, err = frames.ReadFrame() {
			h := want.Header()
			if len(got) == 0 || got[0].kind != h.Type || got[0].stream != h.StreamID || got[0].length != int(h.Length) {
				t.Fatalf("got %v, want %v first", got, h)
			}
			if update, ok := want.(*http2.WindowUpdateFrame); ok && got[0].increment != int(update.Increment) {
				t.Fatalf("the increment is %d, want %d", got[0].increment, update.Increment)
			}
			got = got[1:]
		}
	})
}
