package provider

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
)

// tests/script has a real provider. This one gives the answers that a real one does not.
func TestWhatAProviderMayAnswer(t *testing.T) {
	public, key, _ := ed25519.GenerateKey(nil)
	_, otherKey, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	answers := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/keys":
			fmt.Fprintf(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`, encode(public))
		case "/token":
			fmt.Fprint(w, <-answers)
		default:
			fmt.Fprintf(w, `{"issuer": "%s", "token_endpoint": "%[1]s/token", "jwks_uri": "%[1]s/keys",
				"authorization_endpoint": "javascript:alert(1)", "device_authorization_endpoint": "ftp://127.0.0.1/",
				"id_token_signing_alg_values_supported": ["EdDSA"]}`, "http://"+r.Host)
		}
	}))
	defer server.Close()
	type claims map[string]string
	token := func(key ed25519.PrivateKey, changes claims) string {
		all := claims{"iss": server.URL, "aud": "dc", "sub": "ada", "nonce": "n", "exp": "4000000000"}
		maps.Copy(all, changes)
		payload, _ := json.Marshal(all)
		signed := encode([]byte(`{"alg": "EdDSA"}`)) + "." + encode(payload)
		signature := encode(ed25519.Sign(key, []byte(signed)))
		return fmt.Sprintf(`{"access_token": "x", "id_token": "%s.%s"}`, signed, signature)
	}
	c, p := New(time.Now), Registration{Issuer: server.URL, Client: "dc"}
	for _, tc := range []struct {
		answer string
		want   error
		text   string
	}{
		{token(key, nil), nil, ""},
		{token(otherKey, nil), dc.Denied, "signature"},
		{token(key, claims{"aud": "other"}), dc.Denied, "audience"},
		{token(key, claims{"iss": "https://other.example"}), dc.Denied, "different provider"},
		{token(key, claims{"exp": "1"}), dc.Denied, "expired"},
		{token(key, claims{"nonce": ""}), dc.Denied, "another node"},
		{token(key, claims{"sub": ""}), dc.Denied, "subject"},
		{token(key, claims{"sub": "a\nb"}), dc.Denied, "subject"},
		{`{"access_token": "x"}`, dc.Denied, "not valid"},
		{`{"error": "slow_down"}`, ErrSlowDown, ""},
		{`{"error": "no", "error_description": "a\nb"}`, dc.Denied, "no a b"},
		{strings.Repeat(" ", maxAnswerBytes) + token(key, nil), dc.Busy, "has failed"},
	} {
		answers <- tc.answer
		subject, err := c.FinishCode(t.Context(), p, account.CodeGrant{Code: "c"}, "n")
		if !errors.Is(err, tc.want) || !strings.Contains(fmt.Sprint(err), tc.text) || err == nil && subject != "ada" {
			t.Errorf("%.80s: got %q and %v, want %v with %q", tc.answer, subject, err, tc.want, tc.text)
		}
	}

	_, codeErr := c.BeginCode(t.Context(), p, "https://dc.example/", func(string) string { return "n" })
	_, deviceErr := c.BeginDevice(t.Context(), p)
	for _, err := range []error{codeErr, deviceErr} {
		if !strings.Contains(fmt.Sprint(err), "is not an address with https") {
			t.Errorf("a bad endpoint: %v", err)
		}
	}
}
