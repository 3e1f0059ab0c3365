package web

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
)

const (
	// sessionPrefix begins the token of a session.
	sessionPrefix = "dc-session-"
	// maxSignInBytes bounds the form of a request below /signin.
	maxSignInBytes = 16 * dc.KiB
)

// Users begins and ends the sessions of this node at the leader of meta. A hash is that of a session's token.
type Users interface {
	WebLogin(ctx context.Context, code string, hash []byte) error
	WebLogout(ctx context.Context, hash []byte) error
}

// CodeFlows signs users in at the OpenID Connect provider.
type CodeFlows interface {
	BeginCodeFlow(ctx context.Context, redirectURL string) (account.CodeFlow, error)
	FinishCodeFlow(ctx context.Context, g account.CodeGrant, hash []byte) error
}

// Sessions is this node's copy of its sessions.
type Sessions interface {
	WebSession(ctx context.Context, hash []byte) (who dc.Principal, confirmed bool, _ error)
	Refresh(context.Context) error
}

// session gives the present rights of a session that makes a request.
func (s *Server) session(token string, r *http.Request) (dc.Principal, *refusal) {
	who, confirmed, err := s.site.Sessions.WebSession(r.Context(), account.PasswordHash(token))
	if err != nil {
		return who, refusalOf(err)
	}
	if !confirmed && !s.site.Observes(r.URL.Path) {
		return who, &refusal{http.StatusServiceUnavailable, fmt.Sprintf("this needs a quorum: the node could not "+
			"confirm the session with the leader of the meta group for %s", dc.LoginLease)}
	}
	return who, nil
}

func refusalOf(err error) *refusal {
	switch dc.KindOf(err) {
	case dc.Denied:
		return &refusal{http.StatusUnauthorized, err.Error()}
	case dc.Invalid:
		return &refusal{http.StatusBadRequest, err.Error()}
	case dc.Unsupported:
		return &refusal{http.StatusNotImplemented, err.Error()}
	}
	return &refusal{http.StatusServiceUnavailable, err.Error()}
}

// ways is how one can sign in here.
type ways struct {
	Required bool   `json:"required"`
	Token    bool   `json:"token"`
	Link     bool   `json:"link"`
	Provider string `json:"provider,omitempty"` // its issuer
}

func (s *Server) serveWays(w http.ResponseWriter, _ *http.Request) {
	offered := ways{Required: s.cfg.LoginRequired, Token: s.cfg.Token != "", Link: s.site.Users != nil}
	if s.site.Provider != nil {
		offered.Provider = s.site.Provider().Issuer
	}
	writeJSON(w, offered)
}

func writeJSON[T any](w http.ResponseWriter, answer T) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // an error means that the caller has gone
}

// signInStep serves a step that needs no credentials but those in its form, under the limits of anonymous callers.
func signInStep[T any](s *Server, step func(context.Context, *http.Request) (T, error)) http.HandlerFunc {
	serve := func(w http.ResponseWriter, r *http.Request) {
		r.Body = http.MaxBytesReader(w, r.Body, maxSignInBytes)
		if err := r.ParseForm(); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if answer, err := step(r.Context(), r); err != nil {
			refusalOf(err).write(w)
		} else {
			writeJSON(w, answer)
		}
	}
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case crossOrigin(r):
			refusedOrigin.write(w)
		case s.site.Users == nil:
			http.Error(w, "this node is a worker; sign in on a full member", http.StatusForbidden)
		default:
			s.serveAs(s.withoutSession(Nobody), http.HandlerFunc(serve), w, r)
		}
	}
}

type newSession struct {
	Token string `json:"token"`
}

// begin makes a token, and returns once this node knows the session that record has stored for it.
func (s *Server) begin(ctx context.Context, record func(hash []byte) error) (newSession, error) {
	token := sessionPrefix + rand.Text()
	if err := record(account.PasswordHash(token)); err != nil {
		return newSession{}, err
	}
	return newSession{token}, s.site.Sessions.Refresh(ctx)
}

func (s *Server) useLink(ctx context.Context, r *http.Request) (newSession, error) {
	return s.begin(ctx, func(hash []byte) error { return s.site.Users.WebLogin(ctx, r.PostForm.Get("code"), hash) })
}

// beginCodeFlow takes the page's address from the caller, who may be behind a proxy. The provider checks it.
func (s *Server) beginCodeFlow(ctx context.Context, r *http.Request) (account.CodeFlow, error) {
	page := r.PostForm.Get("page")
	if page == "" {
		return account.CodeFlow{}, dc.Errorf(dc.Invalid, "", "", "the address of the page is missing")
	}
	return s.site.CodeFlows.BeginCodeFlow(ctx, page)
}

func (s *Server) finishCodeFlow(ctx context.Context, r *http.Request) (newSession, error) {
	form := r.PostForm
	grant := account.CodeGrant{Code: form.Get("code"), Verifier: form.Get("verifier"), RedirectURL: form.Get("page")}
	return s.begin(ctx, func(hash []byte) error { return s.site.CodeFlows.FinishCodeFlow(ctx, grant, hash) })
}

// signOut ends the session whose token the request has. It may be repeated.
func (s *Server) signOut(ctx context.Context, r *http.Request) (done struct{}, _ error) {
	token := tokenOf(r)
	if !strings.HasPrefix(token, sessionPrefix) {
		return done, dc.Errorf(dc.Invalid, "", "", "the request has no token of a session")
	}
	hash := account.PasswordHash(token)
	if _, _, err := s.site.Sessions.WebSession(ctx, hash); errors.Is(err, dc.Denied) { // strangers cause no work
		return done, nil
	}
	if err := s.site.Users.WebLogout(ctx, hash); err != nil {
		return done, err
	}
	return done, s.site.Sessions.Refresh(ctx)
}
