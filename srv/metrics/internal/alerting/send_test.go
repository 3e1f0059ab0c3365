package alerting

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"missingos/srv/tree"
)

func TestAnAlertThatAReceiverRefusesHoldsUpNoOther(t *testing.T) {
	for _, c := range []struct {
		status     int
		heard, due string
	}{
		{http.StatusBadRequest, "a b c", "bad FIRING, bad RESOLVED"},
		{http.StatusRequestEntityTooLarge, "a b c", "bad FIRING, bad RESOLVED"},
		{http.StatusServiceUnavailable, "", "a FIRING, bad FIRING, b FIRING, c FIRING, bad RESOLVED"},
	} {
		var heard []string
		receiving := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var m webhookMessage
			if json.NewDecoder(r.Body).Decode(&m) != nil || strings.Contains(m.Text, "firing: warning bad") {
				w.WriteHeader(c.status)
				return
			}
			for _, a := range m.Alerts {
				heard = append(heard, a.Labels["alertname"])
			}
		}))
		l := newLedger(1)
		l.find(finding{}, false, "a", "bad", "b")
		l.find(finding{}, false, "a", "b", "c")
		s := &Service{env: &tree.Env{}, ledger: l.ledger, stepDown: func() {}}
		to := receiver{id: "hook", kind: webhook, url: receiving.URL}
		err := s.deliver(t.Context(), receiving.Client(), to, l.events("hook", false))
		receiving.Close()
		if due := l.take("hook"); err == nil || !slices.Equal(heard, strings.Fields(c.heard)) || due != c.due {
			t.Errorf("status %d: the receiver has heard %v, %q is due, and the error is %v", c.status, heard, due, err)
		}
	}
}

func TestAnAlertOfTwoFilesEndsWithTheLast(t *testing.T) {
	l := newLedger(1)
	l.find(finding{file: "f"}, false, "a")
	l.find(finding{file: "f.bak"}, false, "a")
	l.take("hook")
	l.find(finding{file: "f.bak"}, false)
	if got := l.take("hook"); got != "" {
		t.Errorf("while it fires, the receiver hears %q", got)
	}
	l.find(finding{file: "f"}, false)
	l.find(finding{file: "f"}, false, "a")
	if got, want := l.take("hook"), "a RESOLVED, a FIRING"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
