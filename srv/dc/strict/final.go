package strict

import "errors"

type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// Final marks the refusal of some whole lines as one that no further line can lift. It passes nil on.
func Final(err error) error {
	if err == nil {
		return nil
	}
	return finalError{err}
}

// OnlyFinal returns err if it has the mark of [Final], and otherwise nil. The errors of [Apply] and [Words] about a
// word have it, and so do those of [JSON] and [Objects] unless the text has only ended too early.
func OnlyFinal(err error) error {
	if _, final := errors.AsType[finalError](err); final {
		return err
	}
	return nil
}
