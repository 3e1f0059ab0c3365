// Package provider talks to an OpenID Connect provider. It fetches every ID token itself, for a code that the
// provider accepts once, so no token is ever handed to it. It runs nothing in the background.
package provider

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/retry"
)

const (
	// timeout bounds all requests of one step. It leaves the caller time to record the login within dc.OpTimeout.
	timeout = 7 * time.Second
	// maxSteps is how many steps run at once. Anybody can ask for one.
	maxSteps = 16
	// maxAnswerBytes bounds an answer of the provider.
	maxAnswerBytes = dc.MiB
	// keepFor is how long the provider's addresses and keys are used before they are fetched again.
	keepFor = 5 * time.Minute

	// RFC 8628 has the default interval. It requires a lifetime, which some providers leave out.
	defaultInterval, defaultDeviceLife = 5, 600 // seconds
	deviceGrant                        = "urn:ietf:params:oauth:grant-type:device_code"
)

// The user of a device flow has not answered yet.
var (
	ErrPending  = errors.New("the user has not answered")
	ErrSlowDown = errors.New("the user has not answered, and the provider is asked too often")
)

// ErrOtherCaller refuses to finish a flow for another caller than it was begun for.
var ErrOtherCaller error = dc.Errorf(dc.Denied, "", "", "the login was begun on another node or by another caller")

// A Registration is a client at a provider.
type Registration struct {
	Issuer, Client string
	Secret         string // "" for a public client
	Claim          string // that has the subject; "" for sub
}

// A Client is safe for concurrent use. Its errors are of kind dc.Denied if the provider refuses, and dc.Busy if it
// fails: a caller would repeat a request that is dc.Unavailable, with a code that may be used up.
type Client struct {
	http  *http.Client
	now   func() time.Time
	steps chan struct{}

	mu    sync.Mutex
	known [2]*discovered // the latest first; each flow may have its own client
}

type discovered struct {
	Registration
	at       time.Time
	config   oauth2.Config
	verifier *oidc.IDTokenVerifier
	nextPoll atomic.Int64 // by the provider's last Retry-After, in Unix nanoseconds
}

// New makes a client. now is the time by which tokens expire.
func New(now func() time.Time) *Client {
	transport := checkedTransport{&http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}}
	return &Client{
		http: &http.Client{Transport: transport, Timeout: timeout}, now: now, steps: make(chan struct{}, maxSteps),
	}
}

// checkedTransport holds the addresses that the provider names, and redirections, to the rule for its issuer.
type checkedTransport struct{ http.RoundTripper }

func (t checkedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := account.CheckProviderURL(r.URL.String()); err != nil {
		return nil, err
	}
	answer, err := t.RoundTripper.RoundTrip(r)
	if err == nil {
		answer.Body = http.MaxBytesReader(nil, answer.Body, maxAnswerBytes)
	}
	return answer, err
}

// BeginDevice begins a device flow.
func (c *Client) BeginDevice(ctx context.Context, p Registration) (f account.DeviceFlow, _ error) {
	err := c.step(ctx, p, func(ctx context.Context, d *discovered) error {
		if d.config.Endpoint.DeviceAuthURL == "" {
			return errors.New("it does not offer the device flow")
		}
		a, err := c.authorizeDevice(ctx, d)
		// PKCE is not specified for this flow, so only a provider that refuses the plain request gets it.
		if refusal, ok := errors.AsType[*oauth2.RetrieveError](err); ok && refusal.ErrorCode == "invalid_request" {
			verifier := oauth2.GenerateVerifier()
			if a, err = c.authorizeDevice(ctx, d, oauth2.S256ChallengeOption(verifier)); err == nil {
				a.DeviceCode += "\n" + verifier
			}
		}
		if err != nil {
			return err
		}
		f = account.DeviceFlow{
			URL: cmp.Or(a.VerificationURIComplete, a.VerificationURI), UserCode: a.UserCode, DeviceCode: a.DeviceCode,
			Interval:  uint32(cmp.Or(min(max(a.Interval, 0), 60), defaultInterval)),
			ExpiresIn: defaultDeviceLife,
		}
		if !a.Expiry.IsZero() {
			f.ExpiresIn = uint32(max(time.Until(a.Expiry), 0) / time.Second)
		}
		return account.CheckProviderURL(f.URL)
	})
	return f, err
}

// authorizeDevice adds the client's secret, which RFC 8628 requires here too and the library leaves out.
func (c *Client) authorizeDevice(
	ctx context.Context, d *discovered, options ...oauth2.AuthCodeOption,
) (*oauth2.DeviceAuthResponse, error) {
	if d.config.Endpoint.AuthStyle == oauth2.AuthStyleInHeader {
		ctx = oidc.ClientContext(ctx, &http.Client{Transport: basicAuth{c.http.Transport, d.Registration}})
	} else if d.Secret != "" {
		options = append(options, oauth2.SetAuthURLParam("client_secret", d.Secret))
	}
	return d.config.DeviceAuth(ctx, options...)
}

// basicAuth authenticates a client as in RFC 6749, section 2.3.1.
type basicAuth struct {
	next http.RoundTripper
	Registration
}

func (b basicAuth) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Response == nil { // a redirection does not get the secret
		r = r.Clone(r.Context())
		r.SetBasicAuth(url.QueryEscape(b.Client), url.QueryEscape(b.Secret))
	}
	return b.next.RoundTrip(r)
}

// FinishDevice asks once for the outcome of a device flow, and gives the subject.
func (c *Client) FinishDevice(ctx context.Context, p Registration, code string) (subject string, _ error) {
	err := c.step(ctx, p, func(ctx context.Context, d *discovered) error {
		if time.Now().UnixNano() < d.nextPoll.Load() {
			return ErrPending
		}
		code, verifier, withPKCE := strings.Cut(code, "\n")
		options := []oauth2.AuthCodeOption{
			oauth2.SetAuthURLParam("grant_type", deviceGrant), oauth2.SetAuthURLParam("device_code", code),
		}
		if withPKCE {
			options = append(options, oauth2.VerifierOption(verifier))
		}
		// DeviceAccessToken would wait, and poll until the user has answered.
		token, err := d.exchange(ctx, d.config, "", options...)
		if refusal, ok := errors.AsType[*oauth2.RetrieveError](err); ok && isTemporary(refusal) {
			d.nextPoll.Store(time.Now().Add(retry.After(refusal.Response.Header.Get("Retry-After"))).UnixNano())
		}
		if err == nil {
			subject = token.Subject
		}
		return err
	})
	return subject, err
}

// BeginCode begins a code flow with PKCE. nonce gives the nonce for its verifier.
func (c *Client) BeginCode(
	ctx context.Context, p Registration, redirectURL string, nonce func(verifier string) string,
) (f account.CodeFlow, _ error) {
	err := c.step(ctx, p, func(_ context.Context, d *discovered) error {
		config := d.config
		config.RedirectURL, f.State, f.Verifier = redirectURL, rand.Text(), oauth2.GenerateVerifier()
		f.URL = config.AuthCodeURL(f.State, oauth2.S256ChallengeOption(f.Verifier), oidc.Nonce(nonce(f.Verifier)))
		return account.CheckProviderURL(config.Endpoint.AuthURL)
	})
	return f, err
}

// FinishCode redeems the code of a code flow, and gives the subject.
func (c *Client) FinishCode(
	ctx context.Context, p Registration, g account.CodeGrant, nonce string,
) (subject string, _ error) {
	err := c.step(ctx, p, func(ctx context.Context, d *discovered) error {
		config := d.config
		config.RedirectURL = g.RedirectURL
		token, err := d.exchange(ctx, config, g.Code, oauth2.VerifierOption(g.Verifier))
		if err != nil {
			return err
		}
		if token.Nonce != nonce {
			return ErrOtherCaller
		}
		subject = token.Subject
		return nil
	})
	return subject, err
}

// exchange fetches an ID token, and checks all of it but the nonce. Its Subject is the value of the chosen claim.
func (d *discovered) exchange(
	ctx context.Context, config oauth2.Config, code string, options ...oauth2.AuthCodeOption,
) (*oidc.IDToken, error) {
	answer, err := config.Exchange(ctx, code, options...)
	if err != nil {
		return nil, err
	}
	raw, _ := answer.Extra("id_token").(string)
	token, err := d.verifier.Verify(ctx, raw)
	if err != nil {
		return nil, dc.Errorf(dc.Denied, "", "", "the provider's ID token is not valid: %s", printable(err.Error()))
	}
	if d.Claim != "" {
		var claims map[string]json.RawMessage
		token.Subject = ""
		if token.Claims(&claims) != nil || json.Unmarshal(claims[d.Claim], &token.Subject) != nil {
			return nil, dc.Errorf(dc.Denied, "", "", "the provider's ID token has no text in the claim %s", d.Claim)
		}
	}
	if !account.IsOIDCWord(token.Subject) {
		return nil, dc.Errorf(dc.Denied, "", "", "the provider's subject %.80q is not one word of ASCII", token.Subject)
	}
	return token, nil
}

// step runs the requests of one step within the limits, and explains their failure.
func (c *Client) step(ctx context.Context, p Registration, do func(context.Context, *discovered) error) error {
	ctx, cancel := context.WithTimeout(oidc.ClientContext(ctx, c.http), timeout)
	defer cancel()
	select {
	case c.steps <- struct{}{}:
		defer func() { <-c.steps }()
	case <-ctx.Done():
		return dc.Errorf(dc.Busy, "", "", "too many logins are waiting for the provider %s; try again", p.Issuer)
	}
	d, err := c.discover(ctx, p)
	if err == nil {
		err = do(ctx, d)
	}
	refusal, refused := errors.AsType[*oauth2.RetrieveError](err)
	switch {
	case err == nil || errors.Is(err, dc.Denied) || errors.Is(err, ErrPending):
		return err
	case !refused || refusal.ErrorCode == "" || isTemporary(refusal):
		return dc.Errorf(dc.Busy, "", "", "the provider %s has failed: %s", p.Issuer, printable(err.Error()))
	case refusal.ErrorCode == "authorization_pending":
		return ErrPending
	case refusal.ErrorCode == "slow_down":
		return ErrSlowDown
	}
	return dc.Errorf(dc.Denied, "", "", "the provider refuses the login: %s",
		printable(refusal.ErrorCode+" "+refusal.ErrorDescription))
}

// isTemporary tells whether the provider is overloaded or broken, and has not judged the request.
func isTemporary(refusal *oauth2.RetrieveError) bool {
	status, code := refusal.Response.StatusCode, refusal.ErrorCode
	return status >= 500 || status == http.StatusTooManyRequests && code != "slow_down" ||
		code == "temporarily_unavailable" || code == "server_error"
}

func (c *Client) discover(ctx context.Context, p Registration) (*discovered, error) {
	c.mu.Lock()
	known := c.known
	c.mu.Unlock()
	for _, d := range known {
		if d != nil && d.Registration == p && time.Since(d.at) < keepFor {
			return d, nil
		}
	}
	found, err := oidc.NewProvider(ctx, p.Issuer)
	if err != nil {
		return nil, err
	}
	d := &discovered{
		Registration: p, at: time.Now(), verifier: found.Verifier(&oidc.Config{ClientID: p.Client, Now: c.now}),
		config: oauth2.Config{ClientID: p.Client, Endpoint: found.Endpoint(), Scopes: []string{oidc.ScopeOpenID}},
	}
	d.config.Endpoint.AuthStyle = oauth2.AuthStyleInParams // otherwise each refused request is sent twice
	var offers struct {
		Methods []string `json:"token_endpoint_auth_methods_supported"`
	}
	_ = found.Claims(&offers) // without the list, a provider takes the header
	d.config.ClientSecret = p.Secret
	if p.Secret != "" && !slices.Contains(offers.Methods, "client_secret_post") {
		d.config.Endpoint.AuthStyle = oauth2.AuthStyleInHeader
	}
	if p.Claim != "" { // Entra ID gives oid only with this scope
		d.config.Scopes = append(d.config.Scopes, "profile")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.known = [2]*discovered{d, c.known[0]}
	return d, nil
}

// printable makes the provider's text one short line.
func printable(text string) string {
	const most = 300
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return ' '
		}
		return r
	}, text[:min(len(text), most)]))
}
