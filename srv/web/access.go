package web

import (
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"missingos/srv/dc"
)

// Nobody is the uid and gid of a caller who has not signed in. It is not 65534, because real jobs run as that user,
// and their logs are not for everybody.
const Nobody = dc.WebNobody

// contentSecurityPolicy allows the page its own files and requests, and nothing else. With Trusted Types required
// and no policy allowed, the browser refuses every assignment of a string to innerHTML and its like.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-store")
}

// A refusal is an HTTP status and its explanation.
type refusal struct {
	status int
	reason string
}

func (r *refusal) write(w http.ResponseWriter) {
	if r.status == http.StatusUnauthorized {
		// After a challenge for Basic, a browser would store the token and add it to requests by itself.
		w.Header().Set("WWW-Authenticate", `Bearer realm="dcd"`)
	}
	http.Error(w, r.reason, r.status)
}

var refusedOrigin = &refusal{http.StatusForbidden, "requests from pages of other origins are refused"}

// authenticate says who the caller of r is, or why r is refused.
func (s *Server) authenticate(r *http.Request) (who dc.Principal, refused *refusal) {
	c, token := s.cfg, tokenOf(r)
	// Comparing digests also hides the token's length.
	got, want := sha256.Sum256([]byte(token)), sha256.Sum256([]byte(c.Token))
	switch anonymous := r.Header.Get("Authorization") == ""; {
	case crossOrigin(r):
		return who, refusedOrigin
	case anonymous && c.LoginRequired:
		return who, &refusal{http.StatusUnauthorized, "this node shows nothing to callers who have not signed in"}
	case anonymous && r.TLS == nil && !c.knownHost(r.Host): // with TLS, a browser has checked the name
		return who, &refusal{
			http.StatusForbidden, "under this host name the token is required; send it, or use the node's IP address",
		}
	case anonymous:
		return s.withoutSession(Nobody), nil
	case c.Token != "" && subtle.ConstantTimeCompare(got[:], want[:]) == 1:
		return s.withoutSession(0), nil
	case strings.HasPrefix(token, sessionPrefix) && s.site.Sessions != nil:
		return s.session(token, r)
	case c.Token == "":
		return who, &refusal{http.StatusUnauthorized, "this node has no token; start dcd with --web-token-file"}
	}
	return who, &refusal{http.StatusUnauthorized, "the token is wrong"}
}

func (s *Server) withoutSession(uid uint32) dc.Principal {
	via := &dc.Delegation{Web: true, Subject: uid, Anonymous: s.site.Worker}
	return dc.Principal{UID: uid, GID: uid, Node: s.site.Node, Command: "web", Via: via}
}

// tokenOf returns the bearer token or the password of basic authentication.
func tokenOf(r *http.Request) string {
	if _, password, ok := r.BasicAuth(); ok {
		return password
	}
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// knownHost reports whether a Host header is one that a stranger's DNS server cannot point at this listener. Under any
// other name, a stranger's page could be of the same origin as this one (DNS rebinding).
func (c Config) knownHost(header string) bool {
	host := (&url.URL{Host: header}).Hostname()
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	configured, _, _ := net.SplitHostPort(c.Address)
	return strings.EqualFold(host, "localhost") || strings.EqualFold(host, configured)
}

// crossOrigin reports whether a browser sent r for a page of another origin. Following a link is allowed, because the
// linking page cannot read the answer. Browsers send Sec-Fetch-Site only to HTTPS and loopback; Origin covers the rest.
func crossOrigin(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "same-origin", "none":
		return false
	case "":
		origin := r.Header.Get("Origin")
		u, err := url.Parse(origin)
		return origin != "" && (err != nil || u.Host != r.Host)
	}
	return r.Method != http.MethodGet || r.Header.Get("Sec-Fetch-Dest") != "document"
}
