package provider

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/oauth2"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
)

// A rule judges a request to /device or /token, after a flow that began with some parameters. It returns the error code
// of a refusal, or "".
type rule func(r *http.Request, began url.Values) string

// mockProvider approves every flow that a rule lets pass. Its tokens have the claim oid only with the scope profile.
func mockProvider(t *testing.T, authMethod string, judge rule) (issuer string) {
	public, key, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		issuer, refusal := "http://"+r.Host, ""
		began, _ := url.ParseQuery(r.FormValue("device_code") + r.FormValue("code"))
		if r.Method == http.MethodPost {
			refusal = judge(r, began)
		}
		switch {
		case refusal != "":
			w.Header().Set("Retry-After", "3600")
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `{"error": %q}`, refusal)
		case r.URL.Path == "/keys":
			fmt.Fprintf(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`, encode(public))
		case r.URL.Path == "/device": // with Google's name for the address
			fmt.Fprintf(w, `{"device_code": %q, "verification_url": %q}`, r.Form.Encode(), issuer)
		case r.URL.Path == "/token":
			claims := fmt.Sprintf(`{"iss": %q, "aud": %q, "sub": "ada", "exp": 4e9`, issuer, began.Get("client_id"))
			if strings.Contains(began.Get("scope"), "profile") {
				claims += `, "oid": "object"`
			}
			signed := encode([]byte(`{"alg": "EdDSA"}`)) + "." + encode([]byte(claims+"}"))
			signature := encode(ed25519.Sign(key, []byte(signed)))
			fmt.Fprintf(w, `{"access_token": "x", "id_token": "%s.%s"}`, signed, signature)
		default:
			fmt.Fprintf(w, `{"issuer": "%s", "token_endpoint": "%[1]s/token", "jwks_uri": "%[1]s/keys",
				"authorization_endpoint": "%[1]s/", "device_authorization_endpoint": "%[1]s/device",
				"id_token_signing_alg_values_supported": ["EdDSA"], "token_endpoint_auth_methods_supported": [%q]}`,
				issuer, authMethod)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// Google wants a secret for each token.
func google(r *http.Request, _ url.Values) string {
	if r.URL.Path == "/token" && r.FormValue("client_secret") != "s+" {
		return "invalid_request"
	}
	return ""
}

// Entra ID wants a secret from a web application, and has the device flow only for public clients.
func entra(r *http.Request, _ url.Values) string {
	if (r.FormValue("grant_type") == "authorization_code") != r.Form.Has("client_secret") {
		return "invalid_client"
	}
	return ""
}

// Keycloak can require PKCE, and does so in both flows.
func keycloak(r *http.Request, began url.Values) string {
	challenge := oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier"))
	switch {
	case r.URL.Path == "/device" && r.FormValue("code_challenge_method") != "S256":
		return "invalid_request"
	case r.URL.Path == "/token" && began.Get("code_challenge") != challenge:
		return "invalid_grant"
	}
	return ""
}

func onlyBasic(r *http.Request, _ url.Values) string {
	if _, secret, _ := r.BasicAuth(); secret != "s%2B" || r.Form.Has("client_secret") {
		return "invalid_client"
	}
	return ""
}

func TestBothFlowsMeetTheRulesOfProviders(t *testing.T) {
	for name, tc := range map[string]struct {
		judge                                        rule
		method, secret, deviceSecret, claim, subject string
	}{
		"Google":        {google, "post", "s+", "s+", "", "ada"},
		"Entra ID":      {entra, "post", "s+", "", "oid", "object"},
		"missing claim": {entra, "post", "s+", "", "other", ""},
		"Keycloak":      {keycloak, "post", "", "", "", "ada"},
		"only basic":    {onlyBasic, "basic", "s+", "s+", "", "ada"},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(subject string, err error) {
				t.Helper()
				if subject != tc.subject || errors.Is(err, dc.Denied) != (subject == "") {
					t.Errorf("got %q and %v", subject, err)
				}
			}
			c, issuer := New(time.Now), mockProvider(t, "client_secret_"+tc.method, tc.judge)
			web := Registration{issuer, "web", tc.secret, tc.claim}
			tv := Registration{issuer, "tv", tc.deviceSecret, tc.claim}
			code, codeErr := c.BeginCode(t.Context(), web, issuer, func(string) string { return "" })
			device, deviceErr := c.BeginDevice(t.Context(), tv)
			if err := errors.Join(codeErr, deviceErr); err != nil {
				t.Fatal(err)
			}
			_, query, _ := strings.Cut(code.URL, "?")
			check(c.FinishCode(t.Context(), web, account.CodeGrant{Code: query, Verifier: code.Verifier}, ""))
			check(c.FinishDevice(t.Context(), tv, device.DeviceCode))
		})
	}
}

func TestAnOverloadedProviderRefusesNoLoginAndIsLeftAlone(t *testing.T) {
	var polls atomic.Int32
	c, p := New(time.Now), Registration{Client: "dc"}
	p.Issuer = mockProvider(t, "none", func(*http.Request, url.Values) string {
		polls.Add(1)
		return "temporarily_unavailable"
	})
	for _, want := range []error{dc.Busy, ErrPending} {
		if _, err := c.FinishDevice(t.Context(), p, "code"); !errors.Is(err, want) || polls.Load() != 1 {
			t.Errorf("got %v after %d polls, want %v", err, polls.Load(), want)
		}
	}
}
