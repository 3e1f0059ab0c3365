package account

import (
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
)

// MaxOIDCWord bounds the address of an issuer, the id of a client, and a subject.
const MaxOIDCWord = 255

// A Provider is an OpenID Connect provider, and the cluster's id as its client. The zero value is none.
type Provider struct {
	Issuer, Client string
	SecretName     string // of the client's secret in /dc/auth/secrets; "" for a public client
	// DeviceClient and DeviceSecretName replace both in the device flow, if DeviceClient is set.
	DeviceClient, DeviceSecretName string
	Claim                          string // that has the subject; "" for sub
}

// changeableClaims do not identify a person: providers let people change them, and give them to others.
var changeableClaims = []string{
	"email", "preferred_username", "name", "given_name", "family_name", "nickname", "phone_number", "upn",
	"unique_name",
}

// ParseProvider reads the arguments of `oidc` in /dc/auth/ctl: ISSUER CLIENT [KEY=VALUE ...], or off.
func ParseProvider(args []string) (Provider, error) {
	switch {
	case len(args) == 1 && args[0] == "off":
		return Provider{}, nil
	case len(args) < 2 || !IsOIDCWord(args[0]) || !IsOIDCWord(args[1]):
		return Provider{}, dc.Errorf(dc.Invalid, "", "", "expected `oidc ISSUER CLIENT`, with up to %d printable "+
			"ASCII characters in each, or `oidc off`", MaxOIDCWord)
	case strings.ContainsAny(args[0], "?#"):
		return Provider{}, dc.Errorf(dc.Invalid, "", "", "the address of an issuer has no query or fragment")
	}
	p := Provider{Issuer: args[0], Client: args[1]}
	for _, option := range args[2:] {
		key, value, _ := strings.Cut(option, "=")
		field := p.optionFields()[key]
		if field == nil || *field != "" || !IsOIDCWord(value) {
			return Provider{}, dc.Errorf(dc.Invalid, "", "", "the options are secret-name=NAME, device-client=CLIENT, "+
				"device-secret-name=NAME and claim=CLAIM, once each; a NAME is a file of /dc/auth/secrets")
		}
		*field = value
	}
	switch {
	case p.DeviceSecretName != "" && p.DeviceClient == "":
		return Provider{}, dc.Errorf(dc.Invalid, "", "", "device-secret-name needs device-client")
	case slices.Contains(changeableClaims, p.Claim):
		return Provider{}, dc.Errorf(dc.Invalid, "", "",
			"the claim %s can pass to another person; use one that never does, such as sub or oid", p.Claim)
	case p.Claim == "sub":
		p.Claim = ""
	}
	return p, CheckProviderURL(args[0])
}

func (p *Provider) optionFields() map[string]*string {
	return map[string]*string{
		"secret-name": &p.SecretName, "device-client": &p.DeviceClient, "device-secret-name": &p.DeviceSecretName,
		"claim": &p.Claim,
	}
}

// Options returns the words that follow ISSUER CLIENT.
func (p Provider) Options() (words []string) {
	for key, field := range p.optionFields() {
		if *field != "" {
			words = append(words, key+"="+*field)
		}
	}
	slices.Sort(words)
	return words
}

// WithOptions is the inverse of Options.
func (p Provider) WithOptions(words []string) Provider {
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		if field := p.optionFields()[key]; field != nil {
			*field = value
		}
	}
	return p
}

// SubjectIssuer is what a subject is stored with, so that it means nothing at another issuer or in another claim.
func (p Provider) SubjectIssuer() string {
	if p.Claim == "" {
		return p.Issuer
	}
	return p.Issuer + "#" + p.Claim
}

// IsOIDCWord tells whether text can be an issuer, a client or a subject.
func IsOIDCWord(text string) bool {
	return text != "" && len(text) <= MaxOIDCWord &&
		!strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

// CheckProviderURL refuses an address at which somebody else could answer for the provider.
func CheckProviderURL(address string) error {
	if u, err := url.Parse(address); err == nil && u.Hostname() != "" && u.User == nil {
		ip, _ := netip.ParseAddr(u.Hostname())
		if u.Scheme == "https" || u.Scheme == "http" && (ip.IsLoopback() || u.Hostname() == "localhost") {
			return nil
		}
	}
	return dc.Errorf(dc.Invalid, "", "", "%.200q is not an address with https, or with http on loopback", address)
}

// A DeviceFlow is a login at the provider that waits for its user (RFC 8628).
type DeviceFlow struct {
	URL        string `json:"url"`
	UserCode   string `json:"user_code"`
	DeviceCode string `json:"device_code"`
	Interval   uint32 `json:"interval"`   // seconds between two polls
	ExpiresIn  uint32 `json:"expires_in"` // seconds
}

// A DevicePoll asks whether the user has answered, and for the login that is then to begin.
type DevicePoll struct {
	DeviceCode string
	LocalUID   uint32
	User       string // "": whoever has the identity
	Life       time.Duration
	Only       []string
}

// Check checks the limits.
func (p DevicePoll) Check() error {
	if p.Life <= 0 || p.Life > dc.MaxOIDCLogin {
		return dc.Errorf(dc.Invalid, "", "", "a login by OIDC lasts up to %d hours (MaxOIDCLogin)",
			dc.MaxOIDCLogin/time.Hour)
	}
	if err := checkGrants(p.Only); err != nil || p.User == "" {
		return err
	}
	return policy.CheckName(p.User)
}

// A DeviceAnswer has a session once the user has answered.
type DeviceAnswer struct {
	Session  *Session `json:"session,omitempty"`
	SlowDown bool     `json:"slow_down,omitempty"` // the interval grows by 5 seconds
}

// A CodeFlow is a login at the provider by the web page, which keeps State and Verifier until the user returns.
type CodeFlow struct {
	URL      string `json:"url"`
	State    string `json:"state"`
	Verifier string `json:"verifier"`
}

// A CodeGrant is what the web page has when the user returns to it.
type CodeGrant struct{ Code, Verifier, RedirectURL string }
