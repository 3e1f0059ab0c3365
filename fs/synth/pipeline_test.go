package synth

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

// An echoPipeline answers each request with itself after three seconds. The request 0 has an unknown outcome.
type echoPipeline struct {
	*pipeline[string]
	t   *testing.T
	ran int
	off int64
}

func withEchoPipeline(t *testing.T, flags int, test func(*testing.T, *echoPipeline)) {
	synctest.Test(t, func(t *testing.T) {
		e := &echoPipeline{t: t}
		h, err := Pipeline("txn", PipelineSpec[string]{
			Max: 100, Parse: func(text []byte) (string, error) { return string(text), nil },
			Run: func(_ context.Context, requests []string) []Answer {
				time.Sleep(3 * time.Second)
				if e.ran++; requests[0] == "0\n" {
					return []Answer{{Err: dc.Unavailable}}
				}
				return []Answer{{Line: []byte(requests[0])}}
			},
		}).Open(t.Context(), uint32(flags))
		if err != nil {
			t.Fatal(err)
		}
		defer h.Release()
		e.pipeline = h.(*pipeline[string])
		test(t, e)
	})
}

func (e *echoPipeline) send(text string) {
	if _, err := e.Write(e.t.Context(), []byte(text), e.off); err != nil {
		e.t.Fatal(err)
	}
	e.off += int64(len(text))
}

// drain reads to the end of the file, and is interrupted after a time.
func (e *echoPipeline) drain(interrupt time.Duration) (text string, _ error) {
	ctx, cancel := context.WithCancel(e.t.Context())
	defer time.AfterFunc(interrupt, cancel).Stop()
	for buf := make([]byte, 100); ; {
		n, err := e.Read(ctx, buf, e.off)
		if n == 0 {
			return text, err
		}
		text, e.off = text+string(buf[:n]), e.off+int64(n)
	}
}

func TestAnInterruptedReadOfAPipeline(t *testing.T) {
	for _, c := range []struct{ before, after, want string }{
		{"1\n2\n", "3\n", "1\n2\n3\n"},
		{"1\n", "", "1\n"},
		{"1\n", "2\n", "2\n"}, // as with any clone file, a new request replaces the single one
	} {
		withEchoPipeline(t, os.O_RDWR, func(t *testing.T, e *echoPipeline) {
			e.send(c.before)
			if _, err := e.drain(time.Second); !errors.Is(err, context.Canceled) {
				t.Fatalf("the read was not interrupted: %v", err)
			}
			if c.after != "" {
				e.send(c.after)
			}
			if got, err := e.drain(time.Hour); got != c.want || err != nil || e.ran != len(c.before+c.after)/2 {
				t.Errorf("%q: got %q, %v after %d requests", c, got, err, e.ran)
			}
		})
	}
}

func TestNoPipelinedRequestRunsAfterAnUnknownOutcome(t *testing.T) {
	withEchoPipeline(t, os.O_RDWR, func(t *testing.T, e *echoPipeline) {
		e.send("0\n")
		if _, err := e.drain(time.Hour); !errors.Is(err, dc.Unavailable) {
			t.Fatalf("a single request gives %v", err)
		}
		e.send("1\n0\n2\n")
		text, _ := e.drain(time.Hour)
		got := strings.Split(text, "\n")
		if got[0] != "1" || !strings.Contains(got[1], "EIO") || !strings.Contains(got[2], "ESTALE") || e.ran != 3 {
			t.Errorf("got %q after %d requests", got, e.ran)
		}
	})
}

func TestAWriterWaitsForRoomAndItsCloseForAllRequests(t *testing.T) {
	withEchoPipeline(t, os.O_WRONLY, func(t *testing.T, e *echoPipeline) {
		start := time.Now()
		e.send(strings.Repeat("1\n", dc.MaxTxnsInFlight+9))
		e.send("1")
		if took := time.Since(start); took != 30*time.Second {
			t.Errorf("the write waited for %s, want the time of ten requests", took)
		}
		ctx, cancel := context.WithTimeout(t.Context(), dc.OpTimeout)
		defer cancel()
		if err := e.Flush(ctx); err != nil || e.ran != dc.MaxTxnsInFlight+10 {
			t.Errorf("close: %v after %d requests", err, e.ran)
		}
	})
}

func TestAWriterThatNeverReadsIsRefusedAndLosesNothing(t *testing.T) {
	withEchoPipeline(t, os.O_RDWR, func(t *testing.T, e *echoPipeline) {
		e.answers.add(make([]byte, dc.MaxTxnAnswerBytes-1))
		requests := strings.Repeat("1\n", dc.MaxTxnsInFlight+1)
		e.send(requests)
		if _, err := e.Write(t.Context(), []byte("2\n"), e.off); !errors.Is(err, dc.TooLarge) {
			t.Fatalf("one more write gives %v", err)
		}
		n, _ := e.Read(t.Context(), make([]byte, dc.MaxTxnAnswerBytes-1), e.off)
		e.off += int64(n)
		if got, err := e.drain(time.Hour); got != requests || err != nil {
			t.Errorf("got %d bytes of answers and %v, want %d", len(got), err, len(requests))
		}
	})
}
