package frontend

import (
	"context"
	"net"

	"missingos/srv/dc"
	"missingos/srv/tree"
)

// A Frontend is one protocol on one node.
type Frontend struct{ name string }

// An Endpoint is where a member listens.
type Endpoint struct {
	Node dc.NodeID
	Host string
	Port int
}

// A Caller is a client that has been authenticated. It is safe for concurrent use.
type Caller struct{ f *Frontend }

// New makes the frontend of a protocol.
func New(name string, _ *tree.Env) *Frontend { return &Frontend{name} }

// Run calls serve while the protocol is on, until ctx ends. The listener has TLS applied. When the protocol is stopped
// or changed, serve's ctx ends and the listener and its connections are closed; serve must then return.
func (f *Frontend) Run(ctx context.Context, _ func(ctx context.Context, l net.Listener)) {
	<-ctx.Done()
}

// Password authenticates a user. A refusal is of kind dc.Denied.
func (f *Frontend) Password(_ context.Context, _, _ string) (*Caller, error) { return nil, f.errOff() }

// Anonymous gives the caller that clients without a password act as, or dc.Denied if there is none.
func (f *Frontend) Anonymous(context.Context) (*Caller, error) { return nil, f.errOff() }

// Principal gives the caller's present rights. It is cheap enough for every request.
func (c *Caller) Principal(context.Context) (dc.Principal, error) {
	return dc.Principal{}, c.f.errOff()
}

// Endpoints lists by node the members that listen and are not known to be down.
func (f *Frontend) Endpoints(context.Context) ([]Endpoint, error) { return nil, f.errOff() }

func (f *Frontend) errOff() error { return dc.Errorf(dc.Denied, "", "", "%s is off", f.name) }
