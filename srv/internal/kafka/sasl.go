package kafka

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// A saslState says what a connection expects next.
type saslState int

const (
	saslNone      saslState = iota
	saslToken               // SaslAuthenticate
	saslBareToken           // the token without a request around it, after version 0 of SaslHandshake
	saslDone
)

const plain = "PLAIN"

func (c *conn) admitAnonymous(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, dc.KafkaLoginTimeout)
	defer cancel()
	if caller, err := c.cfg.Anonymous(ctx); err == nil {
		_ = c.admit(ctx, caller) // the client must then log in
	}
}

func (c *conn) admit(ctx context.Context, caller Caller) error {
	p, err := caller(ctx)
	if err == nil {
		c.lastFetch = nil
		c.caller, c.memory, c.fetchMemory = caller, c.requestPool.ShareOf(p.UID), c.fetchPool.ShareOf(p.UID)
	}
	return err
}

func (c *conn) saslHandshake(_ context.Context, r *kmsg.SASLHandshakeRequest) kmsg.Response {
	response := kmsg.NewPtrSASLHandshakeResponse()
	response.SupportedMechanisms = []string{plain}
	switch {
	case c.sasl != saslNone:
		response.ErrorCode, c.closing = kerr.IllegalSaslState.Code, errors.New("a second SASL handshake")
	case r.Mechanism != plain:
		response.ErrorCode, c.closing = kerr.UnsupportedSaslMechanism.Code, errors.New("only SASL PLAIN is supported")
	case r.Version == 0:
		c.sasl = saslBareToken
	default:
		c.sasl = saslToken
	}
	return response
}

func (c *conn) saslAuthenticate(ctx context.Context, r *kmsg.SASLAuthenticateRequest) kmsg.Response {
	response := kmsg.NewPtrSASLAuthenticateResponse()
	if c.sasl != saslToken {
		response.ErrorCode, c.closing = kerr.IllegalSaslState.Code, errors.New("a SASL token without a handshake")
		return response
	}
	switch c.closing = c.login(ctx, r.SASLAuthBytes); {
	case c.closing == nil:
	case errors.Is(c.closing, dc.Denied):
		response.ErrorCode = kerr.SaslAuthenticationFailed.Code
		response.ErrorMessage = new("wrong user or password; see `dcctl kafka key`")
	default: // clients give up after a refusal, and try again after a closed connection
		return nil
	}
	return response
}

// login checks a token of SASL PLAIN (RFC 4616).
func (c *conn) login(ctx context.Context, token []byte) error {
	parts := strings.SplitN(string(token), "\x00", 4)
	if len(parts) != 3 || parts[0] != "" && parts[0] != parts[1] {
		return dc.Errorf(dc.Denied, "", "", "the SASL token is malformed, or asks to act as another user")
	}
	ctx, cancel := context.WithTimeout(ctx, dc.KafkaLoginTimeout)
	defer cancel()
	caller, err := c.cfg.Login(ctx, parts[1], parts[2])
	if err != nil {
		return err
	}
	c.sasl = saslDone
	return c.admit(ctx, caller)
}
