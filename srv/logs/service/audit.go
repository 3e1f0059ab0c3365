package service

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/internal/auditheld"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/segment"
)

// The audit is a second Service with a store of its own, so that nobody can push it out by writing to /dc/log.

const (
	auditName = "audit" // of its directory, and of its copies
	auditPath = "auth/audit"

	auditAge   = 90 * 24 * time.Hour
	auditBytes = 256 << 20 // on each node

	// The bytes a second that the refusals of one user may take, and those of all users of one node.
	userRefusalRate = 1 << 10
	nodeRefusalRate = 4 << 10

	maxQueuedEvents = 4096
	maxAuditText    = 1024 // of each field of an event
)

// urlCredentials matches the user and password of an address, which a request or its error may have.
var urlCredentials = regexp.MustCompile(`://[^/\s]+@`)

type event struct {
	line    *store.Batch
	refusal bool
}

func (s *Service) newAudit(data segment.Files) *Service {
	a := newService(s.env, auditName, data)
	a.events, a.flushes = make(chan event, maxQueuedEvents), make(chan chan struct{})
	a.acted = make(chan struct{}, 1)
	a.open(filepath.Join(s.env.Dir, auditName))
	space := func(bytes uint64) error { return s.env.Disk().Check(bytes) }
	a.holding = auditheld.Open(filepath.Join(s.env.Dir, auditName, heldName), space)
	a.workers.Go(a.collectEvents)
	return a
}

// AuditLog returns the service whose views are /dc/auth/audit.
func (s *Service) AuditLog() *Service { return s.audit }

func (s *Service) isAudit() bool { return s.audit == nil }

// Audit adds a line to /dc/auth/audit. It does not block. A result other than "ok" is a refusal unless the caller was
// admitted. Only so many refusals a second are kept; a line then counts the others.
func (s *Service) Audit(e dc.AuditEvent) {
	a, node := s.audit, e.Who.Node.String()
	if m, ok := s.env.Directory.Member(e.Who.Node); ok {
		node = m.Name
	}
	b := &store.Batch{Origin: store.Origin{Source: auditSource(e.Who)}}
	text := fmt.Appendf(nil, "%.*s", maxAuditText, e.Act)
	if path := strings.TrimPrefix(e.Path, "/"); path != "" {
		if !unicode.IsUpper(rune(path[0])) { // else it is a method, such as KV.Get
			path = "/dc/" + path
		}
		text = fmt.Appendf(text, " %.*s", maxAuditText, path)
	}
	result := cmp.Or(e.Result, "ok")
	text = fmt.Appendf(text, ": %.*s (uid %d on %s, pid %d)", maxAuditText, result, e.Who.UID, node, e.Who.PID)
	text = urlCredentials.ReplaceAll(text, []byte("://[hidden]@"))
	if key := e.Who.Key(); key != "" { // it comes last, where no text of a user can stand
		text = fmt.Appendf(text, " by key %.*s", maxAuditText, key)
	}
	level := logs.Warn
	if result == "ok" || result == "started" || strings.HasPrefix(result, "ok ") {
		level = logs.Notice
	}
	b.Add(level, text)
	refusal := level == logs.Warn && !e.Admitted
	if refusal && !a.admitRefusal(b, node) {
		return
	}
	select {
	case a.events <- event{b, refusal}:
	default:
		a.lost(store.Origin{Source: store.DaemonSource}, 1, whyUnstored)
	}
}

// admitRefusal charges a refusal to its user and to its node. A worker can claim any name, so the node's rate must
// also bound how many users are tracked and reported.
func (s *Service) admitRefusal(b *store.Batch, node string) bool {
	now, cost, all := time.Now(), int64(b.Bytes()+lineCost), store.Origin{Source: "node:" + node}
	if s.limiter.take(all, 0, nodeRefusalRate, now) == 0 && s.limiter.take(b.Origin, cost, userRefusalRate, now) == 0 {
		s.limiter.take(all, cost, nodeRefusalRate, now)
		return true
	}
	s.lost(all, 1, "its callers were refused too often")
	return false
}

// auditSource is the word that says who acted.
func auditSource(who dc.Principal) string {
	word := func(name string) string {
		return strings.Map(func(r rune) rune {
			if r <= ' ' || r > '~' || r == ',' {
				return '?'
			}
			return r
		}, name[:min(len(name), dc.MaxNameBytes)])
	}
	source := "user:" + strconv.FormatUint(uint64(who.UID), 10)
	switch via := who.Via; {
	case who.Daemon():
		return store.DaemonSource
	case who.SignedIn():
		return "user:" + word(via.User) + ",web"
	case via != nil && via.Web:
		return "web"
	case via != nil && via.User != "":
		source = "user:" + word(via.User)
	}
	if who.Job != "" {
		source += ",job:" + word(who.Job)
	}
	return source
}

// collectEvents stores the queued events until the service is released, and syncs them whenever the queue is empty.
func (s *Service) collectEvents() {
	for left := clockWait; left > 0 && s.store.Unsure() && retry.Sleep(s.held, clockPause); {
		left -= clockPause
	}
	write := func(e event) {
		if s.write(e.line) != nil {
			s.lost(store.Origin{Source: store.DaemonSource}, 1, whyUnstored)
		} else if !e.refusal {
			s.acts.Add(1)
			chans.Wake(s.acted)
		}
	}
	for last := false; !last; {
		var stored chan struct{}
		select {
		case e := <-s.events:
			write(e)
		case stored = <-s.flushes:
		case <-s.held.Done():
			last = true
		}
		for range len(s.events) {
			write(<-s.events)
		}
		if stored != nil {
			close(stored)
		}
		if err := s.store.Sync(); err != nil {
			s.noteProblem(err)
		}
	}
}
