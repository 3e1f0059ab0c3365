package page

import (
	"context"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/web"
)

func TestACommandOutlastsItsCallerButNotTheListener(t *testing.T) {
	requests, commands := make(chan context.Context, 1), make(chan context.Context, 1)
	events := make(chan dc.AuditEvent, 1)
	sources := (&fake{jobs: 2}).sources()
	sources.Audit = func(e dc.AuditEvent) { events <- e }
	sources.Control = func(ctx context.Context, _ *work.Control) error {
		commands <- ctx
		<-ctx.Done()
		return ctx.Err()
	}
	signedIn := func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Context()
		who := dc.Principal{Via: &dc.Delegation{Web: true, Login: 1}}
		Data(sources).ServeHTTP(w, r.WithContext(dc.WithPrincipal(r.Context(), who)))
	}
	config := web.Config{Address: "127.0.0.1:0", Token: strings.Repeat("x", web.MinTokenLength)}
	server, err := web.Listen(config,
		web.Site{Log: slog.New(slog.DiscardHandler), Page: Assets, Handler: http.HandlerFunc(signedIn)})
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve()

	caller, leave := context.WithCancel(t.Context())
	form := url.Values{"name": {"job-00001"}, "verb": {"stop"}}.Encode()
	r, _ := http.NewRequestWithContext(caller, "POST", server.URL("")+"/ui/control", strings.NewReader(form))
	r.Header.Set("Authorization", "Bearer "+config.Token)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	go func() { _, _ = http.DefaultClient.Do(r) }() // it is cancelled
	command := <-commands
	leave()
	if <-(<-requests).Done(); command.Err() == context.Canceled {
		t.Error("the command has ended with its caller")
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := server.Close(ctx); err != nil || command.Err() != context.Canceled {
		t.Errorf("Close gave %v, and the command ended with %v", err, command.Err())
	}
	if e := <-events; !strings.Contains(e.Result, "may or may not take effect") {
		t.Errorf("the audit says %q", e.Result)
	}
}
