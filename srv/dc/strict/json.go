package strict

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
	"time"

	jsonv1 "encoding/json"
)

// The library refuses duplicate names, invalid UTF-8, lone surrogates and trailing data by default.
var options = json.JoinOptions(
	json.RejectUnknownMembers(true),
	json.MatchCaseInsensitiveNames(true),     // Go structs without tags send "Key"
	jsonv1.MatchCaseSensitiveDelimiter(true), // but "_id" is not "id"
	jsonv1.ParseBytesWithLooseRFC4648(true),  // base64(1) wraps its lines
	json.WithUnmarshalers(json.UnmarshalFromFunc(refuseNull)),
)

// Raw is a field that takes any JSON value, null included. It is nil if the field is missing.
type Raw = jsontext.Value

// OrNull is a field for which null means the same as leaving it out.
type OrNull[T any] struct{ Value T }

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (o *OrNull[T]) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() == 'n' {
		return d.SkipValue()
	}
	return json.UnmarshalDecode(d, &o.Value)
}

func (*OrNull[T]) takesNull() {}

// A nullError is a null where a value of the type is wanted.
type nullError struct{ want reflect.Type }

func (e nullError) Error() string { return "is null; it must be " + expected(e.want) }

// refuseNull runs before each value is decoded. Left alone, the library would take null for a missing field, which
// turns a variable that was never set into a write without its condition.
func refuseNull(d *jsontext.Decoder, target any) error {
	if d.PeekKind() != 'n' {
		return errors.ErrUnsupported // decode as usual
	}
	switch target.(type) {
	case *Raw, interface{ takesNull() }:
		return errors.ErrUnsupported
	}
	return nullError{reflect.TypeOf(target)}
}

// JSON decodes UTF-8 text that holds exactly one object into the struct T. Names match in any case. It refuses
// unknown fields, duplicate fields, values of another type or out of range, and null except in [Raw] and [OrNull].
// Errors name the field, and the line if the text has several.
func JSON[T any](text []byte) (T, error) {
	var v T
	err := json.Unmarshal(text, &v, options)
	if err == nil {
		return v, nil
	}
	message, offset := describe(err)
	if bytes.ContainsRune(bytes.TrimRight(text, Space), '\n') {
		message = fmt.Sprintf("line %d: %s", lineAt(text, offset), message)
	}
	return v, refusal(err, message)
}

// refusal is the error for one of the library.
func refusal(cause error, message string) error {
	if errors.Is(cause, io.ErrUnexpectedEOF) {
		return invalid("%s", message)
	}
	return Final(invalid("%s", message))
}

// Items converts each item of the list with the given name. The first error is returned with the item's number.
func Items[In, Out any](name string, items []In, convert func(In) (Out, error)) (out []Out, err error) {
	out = make([]Out, len(items))
	for i, item := range items {
		if out[i], err = convert(item); err != nil {
			return nil, invalid("%q item %d: %w", name, i+1, err)
		}
	}
	return out, nil
}

// Objects decodes a sequence of objects as [JSON] does. An object can have any number of lines.
type Objects[T any] struct {
	text        []byte
	start, next int // offsets of the current object, or of the error in it, and of what follows it
	decoder     jsontext.Decoder
}

// NewObjects reads the objects of UTF-8 text.
func NewObjects[T any](text []byte) *Objects[T] { return &Objects[T]{text: text} }

// Next returns the next object, or io.EOF after the last.
func (o *Objects[T]) Next() (T, error) {
	var v T
	rest := bytes.TrimLeft(o.text[o.next:], Space+bomUTF8)
	if o.start = len(o.text) - len(rest); len(rest) == 0 {
		return v, io.EOF
	}
	o.decoder.Reset(bytes.NewBuffer(rest))
	if err := json.UnmarshalDecode(&o.decoder, &v, options); err != nil {
		message, offset := describe(err)
		if !errors.Is(err, io.ErrUnexpectedEOF) {
			o.start += offset
		}
		return v, refusal(err, message)
	}
	o.next = o.start + int(o.decoder.InputOffset())
	return v, nil
}

// Line returns the line, from 1, on which the last call of Next found its object or its error.
func (o *Objects[T]) Line() int { return lineAt(o.text, o.start) }

func lineAt(text []byte, offset int) int {
	return 1 + bytes.Count(text[:min(offset, len(text))], []byte{'\n'})
}

// describe words an error of the library without Go's types, and tells where in the text it is.
func describe(err error) (message string, offset int) {
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return "duplicate field " + field(e.JSONPointer), int(e.ByteOffset)
		}
		if e.JSONPointer == "" {
			return fmt.Sprintf("invalid JSON: %v", e.Err), int(e.ByteOffset)
		}
		return fmt.Sprintf("invalid JSON at %s: %v", field(e.JSONPointer), e.Err), int(e.ByteOffset)
	}
	e, ok := errors.AsType[*json.SemanticError](err)
	if !ok {
		return fmt.Sprintf("invalid JSON: %v", err), 0
	}
	null, isNull := errors.AsType[nullError](err)
	switch name := field(e.JSONPointer); {
	case errors.Is(err, json.ErrUnknownName):
		message = fmt.Sprintf("unknown field %s; known are %s", name, fieldsOf(e.GoType))
	case e.JSONPointer == "":
		message = "expected a JSON object"
	case isNull:
		message = name + " " + null.Error()
	case e.Err != nil && e.JSONKind == '"': // a time or base64, and the cause says where in it
		message = fmt.Sprintf("%s must be %s: %.200v", name, expected(e.GoType), e.Err)
	default:
		message = fmt.Sprintf("%s must be %s", name, expected(e.GoType))
	}
	return message, int(e.ByteOffset)
}

// field names a place in an object: `"key"`, or `"key" in "if" item 2`. Items count from 1.
func field(p jsontext.Pointer) string {
	var parts []string
	for token := range p.Tokens() {
		if i, err := strconv.ParseUint(token, 10, 31); err == nil && len(parts) > 0 {
			parts[0] += fmt.Sprintf(" item %d", i+1)
		} else {
			parts = append([]string{fmt.Sprintf("%.64q", token)}, parts[:min(len(parts), 3)]...)
		}
	}
	return fmt.Sprintf("%.256s", strings.Join(parts, " in "))
}

func fieldsOf(t reflect.Type) string {
	var names []string
	for f := range t.Fields() {
		names = append(names, f.Tag.Get("json"))
	}
	return strings.Join(names, ", ")
}

func expected(t reflect.Type) string {
	switch t {
	case nil:
		return "of another type"
	case reflect.TypeFor[time.Time]():
		return `a time like "2006-01-02T15:04:05Z"`
	case reflect.TypeFor[[]byte]():
		return "a string in base64"
	}
	switch t.Kind() {
	case reflect.Pointer:
		return expected(t.Elem())
	case reflect.Bool:
		return "true or false"
	case reflect.String:
		return "a string"
	case reflect.Slice:
		return "an array"
	case reflect.Uint8, reflect.Uint32, reflect.Uint64:
		return fmt.Sprintf("a whole number from 0 to %d", ^uint64(0)>>(64-t.Bits()))
	case reflect.Int64:
		return "a whole number that fits in 64 bits"
	}
	return "an object"
}
