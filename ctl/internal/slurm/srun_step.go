package slurm

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"missingos/ctl/internal/pmi"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

const (
	// stepKillWait is the time between the signal that ends a step and SIGKILL, as in Slurm.
	stepKillWait = 30 * time.Second
	// stopSpread is how long SIGTERM is held back. If the whole job is being stopped, its nodes learn that meanwhile,
	// and do not give the signal to their ranks a second time.
	stopSpread = time.Second
)

// A step runs the ranks of one srun. Apart from the streams, its fields belong to the goroutine of run.
type step struct {
	*stepPlan
	e       *Env
	input   io.Reader
	files   []*os.File
	writing sync.Mutex // guards outputs
	outputs [3]io.Writer

	helpers []*helper
	byRank  []*helper
	events  chan event
	pmi     *pmi.Server

	status            int
	aborted, killed   bool
	lost              []*helper
	term, kill, leave <-chan time.Time // when to send SIGTERM, to send SIGKILL, and to stop waiting
	overdue           <-chan time.Time // when the time of --wait is over
}

// A helper is srun's end of the link to a node.
type helper struct {
	node    int
	name    string
	launch  launch
	running int // ranks
	queue   chan message
	window  chan struct{} // holds a token for each chunk of input that has not been taken
	ended   chan struct{}
	err     error // set before ended is closed
}

// An event is a message of a helper, or its end.
type event struct {
	from *helper
	message
	ended bool
	err   error // the output cannot be written
}

// run returns the step's exit status after its ranks have ended, or could not be reached. The end of ctx kills them.
func (s *step) run(ctx context.Context, env []string) (int, error) {
	mount, err := s.e.Mount()
	if err == nil {
		err = s.openStreams()
	}
	if err != nil {
		return 0, err
	}
	signals := make(chan os.Signal, 16)
	for _, forwarded := range []os.Signal{
		unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGALRM, unix.SIGCONT,
	} {
		if !signal.Ignored(forwarded) {
			signal.Notify(signals, forwarded)
		}
	}
	defer signal.Stop(signals)
	if address := s.launchAddress(ctx, mount); address != "" {
		env = append(env, "SLURM_LAUNCH_NODE_IPADDR="+address)
	}
	launches := s.launches(env, mount)
	s.bindGPUs(launches)
	s.start(launches)
	var limit <-chan time.Time
	if d := s.duration(); d > 0 && s.spec == nil { // else it is the job's
		limit = time.After(d)
	}
	for left, cancelled := len(s.helpers), ctx.Done(); left > 0; {
		select {
		case ev := <-s.events:
			if s.handle(ev); ev.ended {
				left--
			}
		case received := <-signals:
			s.forward(received.(unix.Signal))
		case <-limit:
			s.e.report(fmt.Errorf("*** STEP %s.%d CANCELLED DUE TO TIME LIMIT ***", s.names["j"], s.id))
			s.status = max(s.status, 1)
			s.terminate(unix.SIGTERM)
		case <-s.overdue:
			if !s.killed && slices.ContainsFunc(s.helpers, func(h *helper) bool { return h.running > 0 }) {
				s.abort(fmt.Errorf("First task exited %ds ago", s.waitSeconds))
			}
		case <-s.term:
			s.terminate(unix.SIGTERM)
		case <-s.kill:
			s.abort(nil)
		case <-cancelled:
			cancelled = nil
			s.abort(nil)
		case <-s.leave:
			s.abandon()
			left = 0
		}
	}
	for _, f := range s.files {
		err = errors.Join(err, s.e.explain(f.Close()))
	}
	return s.status, err
}

func (s *step) start(launches []launch) {
	s.events, s.pmi = make(chan event), pmi.New(s.ranks)
	var readers []*helper
	for i, l := range launches {
		const signalsQueued = 64
		h := &helper{
			node: s.used[i], name: s.hosts[s.used[i]], launch: l, running: len(l.Ranks),
			queue:  make(chan message, inputWindow+len(l.Ranks)+signalsQueued),
			window: make(chan struct{}, inputWindow), ended: make(chan struct{}),
		}
		s.helpers, s.byRank = append(s.helpers, h), append(s.byRank, slices.Repeat([]*helper{h}, len(l.Ranks))...)
		if slices.ContainsFunc(l.Ranks, func(r rankLaunch) bool { return r.Files[0] == "" }) {
			readers = append(readers, h)
		}
		go func() {
			h.err = s.converse(h)
			close(h.ended)
			s.events <- event{from: h, ended: true}
		}()
	}
	if len(readers) > 0 {
		go s.broadcastInput(readers)
	}
}

// converse starts a helper, and passes on what it says until it ends.
func (s *step) converse(h *helper) (err error) {
	var l link
	if h.node == s.local && s.container.Image == "" { // srun may be in an image, whose mounts are not the job's
		l, err = s.e.startHelper("step")
	} else {
		l, err = s.e.connect(s.job, s.taskOf(s.e, h.node), s.container.around("step")...)
	}
	if err != nil {
		return err
	}
	defer l.Close()
	go func() {
		to := gob.NewEncoder(l)
		for err := to.Encode(&h.launch); err == nil; { // the reader learns the cause of an error
			select {
			case m := <-h.queue:
				err = to.Encode(&m)
			case <-h.ended:
				return
			}
		}
	}()
	for from := gob.NewDecoder(l); ; {
		var m message
		if err := from.Decode(&m); err != nil {
			return err
		}
		switch m.Kind {
		case takenMessage:
			<-h.window
		case outputMessage:
			s.writing.Lock()
			_, err := s.outputs[m.Number].Write(m.Data)
			if s.writing.Unlock(); err != nil {
				s.events <- event{from: h, err: s.e.explain(err)}
			}
		default:
			s.events <- event{from: h, message: m}
		}
	}
}

func (h *helper) send(m message) {
	select {
	case h.queue <- m:
	case <-h.ended:
	}
}

// broadcastInput runs until the input ends. Its read cannot be cancelled, so it may last until the process exits.
func (s *step) broadcastInput(to []*helper) {
	send := func(data []byte) {
		for _, h := range to {
			select {
			case h.window <- struct{}{}:
				h.send(message{Kind: inputMessage, Data: data})
			case <-h.ended:
			}
		}
	}
	if isTerminal(s.input) {
		signal.Ignore(unix.SIGTTIN) // it would stop srun in the background
	}
	for buf := make([]byte, chunkBytes); ; {
		n, err := s.input.Read(buf)
		if n > 0 {
			send(bytes.Clone(buf[:n]))
		}
		switch {
		case err == io.EOF || errors.Is(err, unix.EBADF): // nohup leaves an input that cannot be read
			send(nil)
			return
		case errors.Is(err, unix.EIO) && isTerminal(s.input): // until srun is in the foreground
			retry.Sleep(context.Background(), time.Second)
		case err != nil:
			s.events <- event{err: fmt.Errorf("the input: %w", s.e.explain(err))}
			return
		}
	}
}

func isTerminal(r io.Reader) bool {
	f, ok := r.(*os.File)
	return ok && term.IsTerminal(descriptor(f))
}

func (s *step) handle(ev event) {
	h := ev.from
	switch {
	case ev.err != nil:
		s.abort(ev.err)
	case ev.ended && h.running > 0:
		if s.lost = append(s.lost, h); h.err == io.EOF {
			h.err = errHelperGone
		}
		s.e.report(fmt.Errorf("the step has failed on node %s: %v", h.name, h.err))
		s.status = max(s.status, 1)
		s.abort(nil)
	case ev.Kind == pmiMessage:
		replies, err := s.pmi.Handle(ev.Rank, string(ev.Data))
		for _, r := range replies {
			s.byRank[r.Rank].send(message{Kind: pmiMessage, Rank: r.Rank, Data: []byte(r.Line)})
		}
		if abort, ok := errors.AsType[pmi.Abort](err); ok && !s.killed {
			s.abort(err)
			s.status, s.aborted = abort.Code&0xff, true
		} else if err != nil {
			s.abort(err)
		}
	case ev.Kind == exitMessage:
		h.running--
		s.noteExit(h, ev.Rank, syscall.WaitStatus(ev.Number))
	}
}

// noteExit keeps the highest exit status, counting a signal as 128 and its number.
func (s *step) noteExit(h *helper, rank int, ws syscall.WaitStatus) {
	status, how := ws.ExitStatus(), fmt.Sprint("Exited with exit code ", ws.ExitStatus())
	if ws.Signaled() {
		name := ws.Signal().String()
		status, how = 128+int(ws.Signal()), strings.ToUpper(name[:1])+name[1:]
	}
	if status != 0 {
		s.e.report(fmt.Errorf("%s: task %d: %s", h.name, rank, how))
	}
	if !s.aborted {
		s.status = max(s.status, status)
	}
	if s.waitSeconds > 0 && s.overdue == nil {
		s.overdue = time.After(time.Duration(s.waitSeconds) * time.Second)
	}
	terminating := s.kill != nil || s.term != nil // then each rank may take its time
	if err := s.pmi.Exited(rank); err != nil && !terminating {
		s.abort(err)
	} else if status != 0 && s.killOnBadExit {
		s.abort(nil)
	}
}

func (s *step) forward(received unix.Signal) {
	switch {
	case received == unix.SIGTERM && s.term == nil:
		s.term = time.After(stopSpread)
	case received == unix.SIGINT && s.kill != nil:
		s.abort(nil)
	case received == unix.SIGINT || received == unix.SIGHUP || received == unix.SIGQUIT:
		s.terminate(received)
	default:
		s.signal(received)
	}
}

func (s *step) signal(number unix.Signal) {
	for _, h := range s.helpers {
		h.send(message{Kind: signalMessage, Number: int(number)})
	}
}

// terminate sends a signal, and SIGKILL after stepKillWait.
func (s *step) terminate(number unix.Signal) {
	if s.signal(number); s.kill == nil {
		s.kill = time.After(stepKillWait)
	}
}

// abort kills the ranks. The first cause, if there is one, is reported and makes the step fail.
func (s *step) abort(cause error) {
	if s.killed {
		return
	}
	if cause != nil {
		s.e.report(cause)
		s.status = max(s.status, 1)
	}
	s.killed, s.leave = true, time.After(dc.OpTimeout)
	s.signal(unix.SIGKILL)
}

// abandon gives up the nodes that have not confirmed the kill. Their links close when srun exits.
func (s *step) abandon() {
	for _, h := range s.helpers {
		if !chans.Closed(h.ended) {
			s.e.report(fmt.Errorf("node %s has not confirmed the end of its tasks", h.name))
			s.lost, s.status = append(s.lost, &helper{node: h.node}), max(s.status, 1)
		}
	}
}
