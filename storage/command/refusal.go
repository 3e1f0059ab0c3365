package command

import (
	"errors"

	"missingos/srv/dc"
)

// NewRefusal encodes an error, which must not be nil.
func NewRefusal(err error) *Refusal {
	e, ok := err.(*dc.Error)
	if !ok {
		e = &dc.Error{Kind: dc.KindOf(err), Err: err}
	}
	r := &Refusal{Kind: uint32(e.Kind), Op: []byte(e.Op), Path: []byte(e.Path)}
	if e.Err != nil {
		r.Why = []byte(e.Err.Error())
	}
	return r
}

// Err returns the encoded error, or nil if r is nil.
func (r *Refusal) Err() error {
	if r == nil {
		return nil
	}
	e := &dc.Error{Kind: dc.Kind(r.Kind), Op: string(r.Op), Path: string(r.Path)}
	if len(r.Why) > 0 {
		e.Err = errors.New(string(r.Why))
	}
	return e
}
