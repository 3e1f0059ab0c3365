package address

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
)

const (
	// hookTimeout is how long one run of the hook may take.
	hookTimeout = 30 * time.Second
	// maxHookOutput is how much of the end of a hook's output is logged.
	maxHookOutput = 2048
	// hookName is the value in the handover.State: the addresses for which "take" has succeeded, with the interfaces.
	hookName = "address-hook"
)

// A Hook runs the program of --address-hook, beside the renewals so that it cannot delay them. The nil Hook does
// nothing.
type Hook struct {
	program, node string
	log           *slog.Logger
	timeout       time.Duration
	woken         chan struct{}

	mu      sync.Mutex
	byIP    map[netip.Addr]*hooked
	changed chan struct{} // closed and replaced when a run has ended
}

// hooked is the state of one address.
type hooked struct {
	link   string
	wanted string // the verb that must succeed last
	done   bool   // it has
	// The lease ends at until, and expiry leaves the address then. A later "take" would undo that of the next holder.
	until  time.Time
	expiry *time.Timer

	failure string // of the last run, without its output
	cancel  func() // ends the runs for wanted; nil if none has begun
	ended   chan struct{}
}

// NewHook returns nil for an empty program. inherited tells what the previous daemon has done.
func NewHook(program, node string, log *slog.Logger, inherited *handover.State) *Hook {
	taken, _ := handover.Take[[]string](inherited, hookName)
	if program == "" {
		return nil
	}
	k := &Hook{
		program: program, node: node, log: log, timeout: hookTimeout, woken: make(chan struct{}, 1),
		byIP: map[netip.Addr]*hooked{}, changed: make(chan struct{}),
	}
	for _, line := range taken {
		text, link, _ := strings.Cut(line, " ")
		if ip, err := netip.ParseAddr(text); err == nil {
			k.byIP[ip] = &hooked{link: link, wanted: "take", done: true}
		}
	}
	return k
}

// take runs the program unless it has done so for an address that has stayed on the machine since. It is
// called at each renewal, with the rest of the lease.
func (k *Hook) take(ip netip.Addr, link string, added bool, left time.Duration) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.byIP[ip]
	if s == nil {
		s = &hooked{}
		k.byIP[ip] = s
	}
	s.until = time.Now().Add(left)
	if s.expiry == nil {
		s.expiry = time.AfterFunc(left, func() { k.leave(ip) })
	}
	s.expiry.Reset(left)
	if added || s.wanted != "take" || s.link != link {
		s.link = link
		k.wantLocked(s, "take")
	}
}

func (k *Hook) leave(ip netip.Addr) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.byIP[ip]; s != nil && s.wanted != "leave" {
		k.wantLocked(s, "leave")
	}
}

// keepOnly leaves the addresses that the previous daemon had, and that this one has not been granted.
func (k *Hook) keepOnly(holdings map[string]*holding) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for ip, s := range k.byIP {
		if holdings[ip.String()] == nil && s.wanted != "leave" {
			k.wantLocked(s, "leave")
		}
	}
}

// inUse tells whether the program has been told of an address that it has not left yet.
func (k *Hook) inUse() bool {
	if k == nil {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.byIP) > 0
}

func (k *Hook) wantLocked(s *hooked, verb string) {
	if s.cancel != nil {
		s.cancel()
	}
	if verb == "leave" && s.expiry != nil {
		s.expiry.Stop()
	}
	s.wanted, s.done, s.failure, s.cancel = verb, false, "", nil
	chans.Wake(k.woken)
}

func (k *Hook) failure(text string) string {
	ip, _ := netip.ParseAddr(text)
	if k == nil {
		return ""
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.byIP[ip]; s != nil {
		return s.failure
	}
	return ""
}

// Run starts the program whenever it is due, until ctx ends. The runs for one address follow each other.
func (k *Hook) Run(ctx context.Context) {
	if k == nil {
		return
	}
	var running sync.WaitGroup
	defer running.Wait()
	for {
		k.mu.Lock()
		for ip, s := range k.byIP {
			if s.done || s.cancel != nil {
				continue
			}
			wanted, cancel := context.WithCancel(ctx)
			earlier, ended, verb, link := s.ended, make(chan struct{}), s.wanted, s.link
			s.cancel, s.ended = cancel, ended
			running.Go(func() {
				defer close(ended)
				defer cancel()
				if earlier != nil {
					<-earlier
				}
				k.repeat(wanted, ip, verb, link)
			})
		}
		k.mu.Unlock()
		select {
		case <-k.woken:
		case <-ctx.Done():
			return
		}
	}
}

// repeat runs the program until it succeeds, or ctx ends.
func (k *Hook) repeat(ctx context.Context, ip netip.Addr, verb, link string) {
	backoff := retry.Backoff{First: time.Second, Max: 15 * time.Second}
	for failed := false; ctx.Err() == nil; backoff.Wait(ctx) {
		if verb == "take" && !k.leased(ip) { // the daemon was frozen, and the timer has not had its turn yet
			continue
		}
		output, err := k.runOnce(ctx, verb, ip.String(), link)
		k.mu.Lock()
		if s := k.byIP[ip]; ctx.Err() == nil { // else s is about another verb now
			s.done, s.failure = err == nil, ""
			if err != nil {
				s.failure = err.Error()
			} else if verb == "leave" {
				delete(k.byIP, ip)
			}
			close(k.changed)
			k.changed = make(chan struct{})
		}
		k.mu.Unlock()
		if err != nil && output != "" {
			err = fmt.Errorf("%w: %s", err, output)
		}
		unattended.AddressHook.ReportOn(ctx, k.log, unattended.Subject{}, "have the hook "+verb+" "+ip.String(), err)
		if err == nil {
			return
		}
		if !failed && ctx.Err() == nil {
			k.log.Error("the address hook has failed, and is run again", "verb", verb, "address", ip, "err", err)
		}
		failed = true
	}
}

func (k *Hook) leased(ip netip.Addr) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.byIP[ip]
	return s != nil && leaseclock.Valid(s.until)
}

// runOnce kills the program and its children at the deadline.
func (k *Hook) runOnce(ctx context.Context, args ...string) (output string, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.timeout)
	defer cancel()
	runtime.LockOSThread() // the program is killed when the thread that has started it ends
	defer runtime.UnlockOSThread()
	var end tail
	cmd := exec.CommandContext(ctx, k.program, args...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", append(os.Environ(), "DC_NODE="+k.node), &end, &end
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	switch err = cmd.Run(); {
	case errors.Is(err, exec.ErrWaitDelay): // it has succeeded, and has left a child with its output
		err = nil
	case err != nil && ctx.Err() == context.DeadlineExceeded:
		err = fmt.Errorf("it was killed after %v", k.timeout)
	}
	return strings.Join(strings.Fields(strings.ToValidUTF8(string(end), "")), " "), err
}

// A tail keeps the end of what is written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-maxHookOutput):]
	return len(p), nil
}

// await returns when each run that is due has succeeded or failed once, or ctx ends.
func (k *Hook) await(ctx context.Context) {
	for k != nil && ctx.Err() == nil {
		k.mu.Lock()
		due, changed := false, k.changed
		for _, s := range k.byIP {
			due = due || !s.done && s.failure == ""
		}
		k.mu.Unlock()
		if !due {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Suspend tells the next daemon for which addresses it need not run the program again.
func (k *Hook) Suspend(next *handover.State) error {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	var taken []string
	for ip, s := range k.byIP {
		if s.done {
			taken = append(taken, ip.String()+" "+s.link)
		}
	}
	return handover.Put(next, hookName, taken)
}
