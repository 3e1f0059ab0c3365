package builtin

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/internal/frontend"
	"missingos/srv/tree"
)

// listenersTree tells other nodes where this one listens for foreign protocols. It comes after their trees.
func (b *set) listenersTree() tree.Tree {
	return tree.Tree{Name: "listeners", Open: func(env *tree.Env) (tree.Parts, error) {
		service := frontend.NewService(env, b.frontends...)
		return tree.Parts{Register: service.Register, Guard: service.Guard()}, nil
	}}
}

func (b *set) frontend(protocol string, env *tree.Env) *frontend.Frontend {
	f := frontend.New(protocol, env)
	f.Floating = b.floating
	b.frontends = append(b.frontends, f)
	return f
}

// principalOf turns the outcome of a login into the caller that a protocol's server takes.
func principalOf(c *frontend.Caller, err error) (func(context.Context) (dc.Principal, error), error) {
	if err != nil {
		return nil, err
	}
	return c.Principal, nil
}
