package strict

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
)

// ErrNotUTF8 is the refusal of [Marshal].
var ErrNotUTF8 = errors.New("it has a name that is not UTF-8")

// Marshal is that of encoding/json, but refuses a string that is not UTF-8, which that would change.
func Marshal[T any](value T) ([]byte, error) {
	text, err := json.Marshal(value, jsonv1.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false))
	if err == nil {
		return text, nil
	}
	if _, err := jsonv1.Marshal(value); err != nil {
		return nil, err
	}
	return nil, ErrNotUTF8
}
