package alerting

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/tree"
)

// readChat returns the text that a service would show, or "" if it would refuse the request.
func readChat(kind string, r *http.Request) string {
	body := json.NewDecoder(r.Body)
	body.DisallowUnknownFields()
	switch kind {
	case "discord":
		var m struct {
			Content  string
			Mentions *struct{ Parse []string } `json:"allowed_mentions"`
		}
		if body.Decode(&m) == nil && len(m.Content) <= 2000 && m.Mentions != nil && len(m.Mentions.Parse) == 0 {
			return m.Content
		}
	case "teams":
		type element struct {
			Type, Version, Text, ContentType string
			Attachments, Body, Inlines       []element
			Content                          *element
		}
		var m element
		if body.Decode(&m) == nil && r.ContentLength < 28_000 && m.Type == "message" &&
			m.Attachments[0].ContentType == "application/vnd.microsoft.card.adaptive" {
			return m.Attachments[0].Content.Body[0].Inlines[0].Text
		}
	default:
		var m struct{ Text string }
		if body.Decode(&m) == nil && len(m.Text) <= 4096 && !strings.Contains(m.Text, "<") {
			return m.Text
		}
	}
	return ""
}

func TestChatServicesGetEachAlertOnceInTheirFormat(t *testing.T) {
	for _, kind := range []string{"slack", "google-chat", "discord", "teams"} {
		var shown string
		service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			text := readChat(kind, r)
			if shown += text; text == "" {
				t.Errorf("%s refuses a message", kind)
			}
		}))
		names := []string{"<users/all>", strings.Repeat("é<", 3000)}
		for i := range 60 {
			names = append(names, fmt.Sprint("alert", i))
		}
		l := newLedger(1)
		l.find(finding{}, false, names...)
		to, err := parseReceivers([]byte(kind + " " + service.URL))
		if err != nil {
			t.Fatal(err)
		}
		to[0].id = "hook"
		s := &Service{env: &tree.Env{}, ledger: l.ledger, stepDown: func() {}}
		err = s.deliver(t.Context(), service.Client(), to[0], l.events("hook", false))
		service.Close()
		if n := strings.Count(shown, "firing: "); err != nil || n != len(names) || l.take("hook") != "" {
			t.Errorf("%s has shown %d of %d alerts: %v", kind, n, len(names), err)
		}
	}
}

func TestARefusalHasItsReasonButNotTheURL(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "unknown\x1b\nfield at "+r.RequestURI+" with "+r.URL.Query().Get("key"), 400)
	}))
	defer service.Close()
	err := post(t.Context(), service.Client(), service.URL+"/hooks/s3cret?key=t0k%2Fen", nil)
	if want := "it answers 400 Bad Request: unknown field at /*/*?*=*%* with */*"; fmt.Sprint(err) != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestAReceiverIsNotAskedBeforeItsRetryAfter(t *testing.T) {
	asked := make(chan time.Time, 2)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		select {
		case asked <- time.Now():
		default:
		}
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	defer service.Close()
	l := newLedger(1)
	l.find(finding{}, false, "a")
	s := &Service{
		env: &tree.Env{Log: slog.New(slog.DiscardHandler)}, ledger: l.ledger, stepDown: func() {},
		tick: time.Millisecond, failures: map[string]string{},
	}
	ctx, stop := context.WithCancel(t.Context())
	var sender sync.WaitGroup
	sender.Go(func() { s.send(ctx, receiver{id: "hook", kind: webhook, url: service.URL}, nil) })
	if first, second := <-asked, <-asked; second.Sub(first) < time.Second {
		t.Errorf("the second request came after %v", second.Sub(first))
	}
	stop()
	sender.Wait()
}
