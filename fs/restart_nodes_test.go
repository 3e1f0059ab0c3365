package fs_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// A journal has what the files of a test were told to do.
type journal struct {
	mu    sync.Mutex
	lines []string
}

func (j *journal) add(line string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, strings.TrimSpace(line))
	return len(j.lines)
}

func (j *journal) read(context.Context) ([]byte, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return []byte(strings.Join(j.lines, ",") + "\n"), nil
}

// countTo emits the numbers after *n up to last.
func countTo(n *int, last int) func(context.Context, func([]byte) error) error {
	return func(ctx context.Context, emit func([]byte) error) error {
		for ; *n < last && ctx.Err() == nil; *n++ {
			if err := emit(fmt.Appendln(nil, *n+1)); err != nil {
				return err
			}
		}
		return ctx.Err()
	}
}

// shortAnswer is made in advance, because a daemon that stops reads on only for a moment.
var shortAnswer = func() (lines []byte) {
	for n := range 50_000 {
		lines = fmt.Appendln(lines, n+1)
	}
	return lines
}()

// readyMade is a shell in a directory that has each of the ready-made nodes.
func readyMade(t *testing.T) *restarttest.Shell {
	var done journal
	var reads atomic.Int64
	counting := func(ctx context.Context, request []byte) (synth.Source, error) {
		n, _, err := synth.Resumed[int](ctx)
		var last int
		_, _ = fmt.Sscan(string(request), &last)
		return synth.ResumablePipe(ctx, countTo(&n, last), synth.At(&n)), err
	}
	unresumable := func(produce func(context.Context, func([]byte) error) error) synth.CloneSpec {
		return synth.CloneSpec{Question: true, Commit: func(ctx context.Context, _ []byte) (synth.Source, error) {
			return synth.Pipe(ctx, produce), nil
		}}
	}
	long := unresumable(func(ctx context.Context, emit func([]byte) error) error {
		return countTo(new(0), 10_000_000)(ctx, emit)
	})
	short := unresumable(func(_ context.Context, emit func([]byte) error) error { return emit(shortAnswer) })
	short.Repeatable = true
	files := []synth.Named{
		{Name: "done", Node: synth.Value("t/done", synth.ValueSpec{Read: done.read})},
		{Name: "value", Node: synth.Value("t/value", synth.ValueSpec{
			Size:  func(context.Context) (int64, error) { return 0, nil },
			Read:  func(context.Context) ([]byte, error) { return fmt.Appendln(nil, "read", reads.Add(1)), nil },
			Write: func(_ context.Context, data []byte) error { done.add(string(data)); return nil },
		})},
		{Name: "ctl", Node: synth.Ctl("t/ctl", synth.CtlSpec{WholeLines: true, Commands: []synth.Command{
			{Name: "do", Do: func(_ context.Context, args []string) error { done.add(args[0]); return nil }},
		}})},
		{Name: "clone", Node: synth.Clone("t/clone", synth.CloneSpec{
			Usage: "usage\n",
			Commit: func(_ context.Context, request []byte) (synth.Source, error) {
				return synth.Bytes(fmt.Appendln(nil, "request", done.add(string(request)))), nil
			},
		})},
		{Name: "txn", Node: synth.Pipeline("t/txn", synth.PipelineSpec[string]{
			Attr: synth.Attr{Mode: 0o666}, Max: 100, InParts: true,
			Parse: func(request []byte) (string, error) { return string(request), nil },
			Run: func(ctx context.Context, requests []string) []synth.Answer {
				return []synth.Answer{{Line: fmt.Appendln(nil, "request", done.add(requests[0]))}}
			},
		})},
		{Name: "count", Node: synth.Clone("t/count", synth.CloneSpec{Question: true, Commit: counting})},
		{Name: "long", Node: synth.Clone("t/long", long)},
		{Name: "short", Node: synth.Clone("t/short", short)},
		{Name: "stream", Node: synth.Stream("t/stream", synth.StreamSpec{
			Open: func(ctx context.Context, _ uint32) (synth.Source, error) { return counting(ctx, []byte("100000")) },
		})},
		{Name: "listing", Node: synth.Listing("t/listing", func(context.Context) synth.Source {
			n := 0
			return synth.Pages(func(context.Context) ([]byte, error) {
				if n++; n > 1000 {
					return nil, io.EOF
				}
				return fmt.Appendln(nil, n), nil
			})
		})},
	}
	return restarttest.NewShell(t, "t", func() synth.Dir { return synth.Static("t", files...) })
}

func TestValuesAndCtlFilesGoOnAfterARestart(t *testing.T) {
	s := readyMade(t)
	s.Want(`exec 3<value 4>value 5>ctl 6>ctl; bytes 5 <&3; printf a >&4; printf 'do par' >&6 2>/dev/null`, "read")
	s.Restart()
	s.Restart()
	s.Want(`cat <&3; echo b >&4; echo do c >&5; echo do d >&6 2>/dev/null; cat done`, "1\na,ab,c")
}

func TestAfterACrashAValueIsNotMixedWithAnother(t *testing.T) {
	s := readyMade(t)
	s.Want(`exec 3<value 4>value 5>ctl 6<value 7<listing; bytes 5 <&3; printf a >&4; bytes 2 <&7`, "read 1")
	s.Crash()
	s.Restart()
	s.WantStale(`cat <&3`, "")
	s.WantStale(`echo b >&4`, "")
	s.WantStale(`cat <&7`, "")
	s.Want(`echo do c >&5; cat - done <&6`, "read 2\na,c")
}

func TestARequestRunsOnceOverRestarts(t *testing.T) {
	for _, file := range []string{"clone", "txn"} {
		t.Run(file, func(t *testing.T) {
			s := readyMade(t)
			s.Want(`exec 3<>`+file, "")
			s.Restart()
			s.Want(`printf '{"a":' >&3`, "")
			s.Restart()
			s.Want(`echo '1}' >&3`, "")
			s.Restart()
			s.Want(`cat done; bytes 3 <&3`, "req")
			s.Restart()
			s.Want(`cat <&3`, "uest 1")
			s.Restart()
			s.Want(`cat <&3; echo '{}' >&3`, "")
			s.Restart()
			s.Want(`exec 3>&-; await 'grep -q , done'; cat done`, `{"a":1},{}`)
		})
	}
}

func TestACrashEndsOnlyDescriptorsInTheMiddleOfARequest(t *testing.T) {
	for _, file := range []string{"clone", "txn"} {
		t.Run(file, func(t *testing.T) {
			s := readyMade(t)
			s.Want(fmt.Sprintf(`exec 3<>%[1]s 4<>%[1]s 5<>%[1]s`, file), "")
			s.Want(`echo '{}' >&3; cat <&3; printf '{' >&4; echo '{}' >&5; bytes 3 <&5`, "request 1\nreq")
			s.Crash()
			s.WantStale(`bytes 9 <&3`, "")
			s.Want(`echo '{}' >&3; cat <&3`, "request 3")
			s.WantStale(`echo '}' >&4`, "")
			s.Want(`bytes 9 <&5 2>/dev/null || cat done`, "{},{},{}")
		})
	}
}

func TestPipelinedRequestsAreAnsweredInOrderOverARestart(t *testing.T) {
	s := readyMade(t)
	s.Want(`exec 3<>txn; printf '{}\n{}\n{}\n{' >&3; read a <&3; echo $a`, "request 1")
	s.Restart()
	s.Want(`echo '}' >&3; cat <&3`, "request 2\nrequest 3\nrequest 4")
}

func TestAnswersGoOnWithoutAGapOrARepeat(t *testing.T) {
	lastLines := map[string]string{"count": "100000", "short": "50000", "stream": "100000", "listing": "1000"}
	for file, last := range lastLines {
		t.Run(file, func(t *testing.T) {
			s := readyMade(t)
			if file == "count" || file == "short" {
				s.Want(`exec 3<>`+file+`; echo 100000 >&3`, "")
			} else {
				s.Want(`exec 3<`+file, "")
			}
			for range 3 {
				s.Restart()
				s.Want(`bytes 1001 <&3 >> $TMP/got`, "")
			}
			s.Want(`cat $TMP/got - <&3 | cmp - <(seq `+last+`)`, "")
		})
	}
}

func TestAnAnswerThatCannotGoOnEndsInAnError(t *testing.T) {
	s := readyMade(t)
	s.Want(`exec 3<>long; echo >&3; bytes 2 <&3`, "1")
	s.Restart()
	s.WantStale(`cat <&3 >/dev/null`, "")
	s.Want(`echo >&3; bytes 2 <&3`, "1")
}

// Its opener is not checked, but must not be taken for the daemon.
func TestTheLoginFileIsResumedForItsOpener(t *testing.T) {
	login := synth.Clone("auth/login", synth.CloneSpec{
		AsOpener: true,
		Commit: func(ctx context.Context, _ []byte) (synth.Source, error) {
			who, _ := dc.PrincipalOf(ctx)
			return synth.Bytes([]byte(who.Command)), nil
		},
	})
	s := restarttest.NewShell(t, "auth", func() synth.Dir {
		return synth.Static("auth", synth.Named{Name: "login", Node: login})
	})
	s.Want(`exec 3<>login`, "")
	s.Restart()
	s.Want(`echo >&3; cat <&3`, "bash")
}

func TestALongCommandAfterAnotherFailsAtARestart(t *testing.T) {
	var done journal
	commands := []synth.Command{
		{Name: "short", Do: func(context.Context, []string) error { done.add("short"); return nil }},
		{Name: "long", Do: func(ctx context.Context, _ []string) error {
			done.add("long")
			<-ctx.Done()
			return ctx.Err()
		}},
	}
	s := restarttest.NewShell(t, "x", func() synth.Dir {
		return synth.Static("x", synth.Named{Name: "ctl", Node: synth.Ctl("x/ctl", synth.CtlSpec{
			Commands: commands, Long: "long",
		})}, synth.Named{Name: "done", Node: synth.Value("x/done", synth.ValueSpec{Read: done.read})})
	})
	s.Want(`exec 3< done; printf 'short\nlong\n' > $TMP/lines; cat $TMP/lines > ctl 2> $TMP/error &
		await 'grep -q long done'`, "")
	s.Restart()
	s.Want(`wait; cat $TMP/error - <&3`, "cat: write error: Device or resource busy\nshort,long")
}
