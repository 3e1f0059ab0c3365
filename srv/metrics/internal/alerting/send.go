package alerting

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	// repeatTicks is how often Alertmanager hears of the alerts that fire. It forgets them when it restarts.
	repeatTicks = 12
	// validity is for how long Alertmanager lets an alert fire that it does not hear of again.
	validity = 15 * time.Minute
	// retryTicks is the longest wait before another attempt.
	retryTicks = 6
	// chatPause comes before each message to a chat service. Slack and Google Chat take one a second.
	chatPause = time.Second
)

// A Failure is a receiver that has not taken the last notification.
type Failure struct {
	Line  int // in the file notify
	Kind  string
	Cause string // it has no part of the URL
}

// Failures returns those of the evaluator, and nothing on other nodes.
func (s *Service) Failures() (failures []Failure) {
	receivers := s.receivers()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range receivers {
		if cause, failed := s.failures[r.id]; failed {
			failures = append(failures, Failure{r.line, r.kind, cause})
		}
	}
	return failures
}

// A sender is the goroutine that tells one receiver, so that a slow one holds up no other.
type sender struct {
	stop context.CancelFunc
	wake chan struct{}
}

// runSenders gives each receiver a sender, and wakes it.
func (s *Service) runSenders(ctx context.Context, senders map[string]*sender, work *sync.WaitGroup) {
	receivers := s.receivers()
	for id, running := range senders {
		if !slices.ContainsFunc(receivers, func(r receiver) bool { return r.id == id }) {
			running.stop()
			delete(senders, id)
		}
	}
	for _, r := range receivers {
		if senders[r.id] == nil {
			ctx, stop := context.WithCancel(ctx)
			started := &sender{stop, make(chan struct{}, 1)}
			senders[r.id] = started
			work.Go(func() { s.send(ctx, r, started.wake) })
		}
		chans.Wake(senders[r.id].wake)
	}
}

// An event is the start or the end of an alert.
type event struct {
	alert *dcpb.AlertingAlert
	told  dcpb.AlertingAlert_Told // what the receiver knows once it has the event
	ms    int64
}

func firing(a *dcpb.AlertingAlert) event   { return event{a, dcpb.AlertingAlert_FIRING, a.FiredMs} }
func resolved(a *dcpb.AlertingAlert) event { return event{a, dcpb.AlertingAlert_RESOLVED, a.EndedMs} }

// news returns the events of an alert that a receiver has not taken.
func news(a *dcpb.AlertingAlert, receiver string) (events []event) {
	told, owed := a.Told[receiver]
	if a.FiredMs == 0 || !isOpen(a) && !owed {
		return nil
	}
	if told == dcpb.AlertingAlert_NOTHING {
		events = append(events, firing(a))
	}
	if !isOpen(a) && told != dcpb.AlertingAlert_RESOLVED {
		events = append(events, resolved(a))
	}
	return events
}

// events returns copies of what a receiver has to hear, oldest first. With repeat, that includes all that fires, and
// what has ended lately: Alertmanager ignores an end that is in the future by its own clock.
func (l *ledger) events(receiver string, repeat bool) (events []event) {
	fires := map[string]bool{}
	for _, a := range l.alerts {
		if repeat && isFiring(a) {
			fires[keyOf(a)] = true
		}
	}
	for _, a := range l.alerts {
		found := news(a, receiver)
		switch {
		case repeat && isFiring(a):
			found = []event{firing(a)}
		case repeat && a.Told[receiver] == dcpb.AlertingAlert_RESOLVED && !fires[keyOf(a)] &&
			l.now().Sub(time.UnixMilli(a.EndedMs)) < validity:
			found = []event{resolved(a)}
		}
		for _, e := range found {
			e.alert = proto.CloneOf(a)
			events = append(events, e)
		}
	}
	slices.SortFunc(events, func(a, b event) int { return cmp.Compare(a.ms, b.ms) })
	return events
}

func (s *Service) send(ctx context.Context, r receiver, wake <-chan struct{}) {
	client := &http.Client{
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       SendTimeout,
	}
	defer s.noteOutcome(r, nil)
	backoff := retry.Backoff{First: s.tick / 5, Max: retryTicks * s.tick}
	var repeated time.Time
	for ctx.Err() == nil {
		repeat := r.kind == alertmanager && time.Since(repeated) >= repeatTicks*s.tick
		var events []event
		s.edit(func(l *ledger) { events = l.events(r.id, repeat) })
		err := s.deliver(ctx, client, r, events)
		if ctx.Err() != nil {
			return
		}
		if s.noteOutcome(r, err); err != nil {
			answer, _ := errors.AsType[statusError](err)
			retry.Sleep(ctx, max(backoff.Next(), answer.retryAfter))
			continue
		}
		if backoff.Reset(); repeat {
			repeated = time.Now()
		}
		pause(ctx, repeatTicks*s.tick, wake)
	}
}

// deliver sends events in order. A request has only starts or only ends. If the receiver refuses what one holds, the
// requests get smaller, and an alert that is refused alone holds up only its own later events.
func (s *Service) deliver(ctx context.Context, client *http.Client, r receiver, events []event) (refusal error) {
	for batch := MaxBatch; len(events) > 0; {
		n := 1
		for n < min(len(events), batch) && events[n].told == events[0].told {
			n++
		}
		var body []byte
		if c, isChat := chats[r.kind]; isChat {
			body, n = c.message(events[:n])
			retry.Sleep(ctx, min(chatPause, s.tick))
		} else {
			body = s.message(r, events[:n])
		}
		switch err := post(ctx, client, r.url, body); {
		case err == nil:
			s.edit(func(l *ledger) { l.tell(r.id, events[:n]) })
			events = events[n:]
		case !refusesContent(err):
			return err
		case n > 1:
			batch = n / 2
		default:
			refused := events[0].alert
			events = slices.DeleteFunc(events, func(e event) bool { return sameToReceivers(e.alert, refused) })
			refusal = err
		}
	}
	return refusal
}

// refusesContent tells whether a request with other alerts may succeed.
func refusesContent(err error) bool {
	answer, _ := errors.AsType[statusError](err)
	status := answer.status
	return status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge ||
		status == http.StatusUnprocessableEntity
}

// tell notes that a receiver has taken events.
func (l *ledger) tell(receiver string, events []event) {
	for _, a := range l.alerts {
		for _, e := range events {
			if a.FiredMs != e.alert.FiredMs || a.Told[receiver] >= e.told || !sameAlert(a, e.alert) {
				continue
			}
			if a.Told == nil {
				a.Told = map[string]dcpb.AlertingAlert_Told{}
			}
			a.Told[receiver] = e.told
			l.stamp()
		}
	}
}

// post returns an error that every user may see.
func post(ctx context.Context, client *http.Client, address string, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return errors.New("its URL is invalid")
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "dcd")
	resp, err := client.Do(req)
	if err != nil {
		return errors.New(causeOf(err))
	}
	defer resp.Body.Close()
	answer, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10)) // in any case, so that the server does not see a reset
	if resp.StatusCode/100 != 2 {
		wait := min(retry.After(resp.Header.Get("Retry-After")), maxRetryAfter)
		return statusError{resp.StatusCode, reasonIn(answer, req.URL), wait}
	}
	return nil
}

// causeOf describes an error of the HTTP client, whose own text has the URL.
func causeOf(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return "its host name cannot be resolved"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its certificate is not trusted"
	}
	if e, ok := errors.AsType[*url.Error](err); ok && e.Timeout() {
		return fmt.Sprintf("it does not answer within %s", SendTimeout)
	}
	return "it gives no valid answer"
}

func (s *Service) noteOutcome(r receiver, err error) {
	s.mu.Lock()
	_, failed := s.failures[r.id]
	if delete(s.failures, r.id); err != nil {
		s.failures[r.id] = err.Error()
	}
	s.mu.Unlock()
	if err != nil && !failed {
		s.env.Log.Warn("cannot send alerts, and will try again", "receiver", r.kind, "line", r.line, "err", err)
	}
}
