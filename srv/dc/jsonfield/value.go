package jsonfield

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/srv/dc"
)

// A Value is an encoded JSON scalar, and never empty. Values sort as strings do: null, false, true, numbers in numeric
// order, and strings by their bytes. Equal numbers have one encoding, however they were written.
//
// Of a string over dc.KVIndexStringBytes, only so many bytes are kept, followed by the SHA-256 of the whole.
type Value string

// Null is JSON's null.
const Null Value = "0"

// The first byte of the other values.
const (
	valueFalse  = "1"
	valueTrue   = "2"
	tagNegative = "3"
	valueZero   = "4"
	tagPositive = "5"
	tagString   = "6"
	tagEnd      = "7"
)

const (
	maxExponent  = 999_999_999
	exponentBias = 1 << 31
	plainZeros   = 20 // the most zeros that the text of a number adds to its digits

	// MaxValueBytes bounds the length of a Value.
	MaxValueBytes = len(tagString) + dc.KVIndexStringBytes + sha256.Size
	// longPrefix starts the text of a long string's Value.
	longPrefix = `"...`
)

// encode takes a valid JSON value. It refuses objects, arrays, and numbers beyond the limits.
func encode(raw []byte) (Value, bool) {
	switch raw[0] {
	case '{', '[':
		return "", false
	case 'n':
		return Null, true
	case 'f':
		return valueFalse, true
	case 't':
		return valueTrue, true
	case '"':
		return encodeString(unquote(raw)), true
	}
	return encodeNumber(string(raw))
}

func encodeString(s []byte) Value {
	if len(s) <= dc.KVIndexStringBytes {
		return tagString + Value(s)
	}
	sum := sha256.Sum256(s)
	return tagString + Value(s[:dc.KVIndexStringBytes]) + Value(sum[:])
}

// encodeNumber writes a number as D.DDD times a power of ten: the exponent, the digits without zeros at either end, and
// a terminator. The bytes of a negative number are inverted.
func encodeNumber(text string) (Value, bool) {
	text, negative := strings.CutPrefix(text, "-")
	power := "0"
	if i := strings.IndexAny(text, "eE"); i >= 0 {
		text, power = text[:i], text[i+1:]
	}
	whole, fraction, _ := strings.Cut(text, ".")
	digits := strings.TrimLeft(whole+fraction, "0")
	if digits == "" {
		return valueZero, true
	}
	exponent, err := strconv.ParseInt(power, 10, 32)
	exponent += int64(len(digits) - len(fraction) - 1)
	digits = strings.TrimRight(digits, "0")
	if err != nil || max(exponent, -exponent) > maxExponent || len(digits) > dc.KVIndexStringBytes {
		return "", false
	}
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 32), uint32(exponent+exponentBias))
	if b = append(append(b, digits...), '.'); negative {
		return tagNegative + Value(invert(b)), true
	}
	return tagPositive + Value(b), true
}

func invert(b []byte) []byte {
	for i := range b {
		b[i] = ^b[i]
	}
	return b
}

// String returns the text that [Parse] reads as v. A string has no quotes, unless it is empty or would be read as
// another value. The text of a long string is opaque.
func (v Value) String() string {
	switch v[:min(1, len(v))] {
	case Null:
		return "null"
	case valueFalse:
		return "false"
	case valueTrue:
		return "true"
	case valueZero:
		return "0"
	case tagNegative:
		return "-" + formatNumber(invert([]byte(v[1:])))
	case tagPositive:
		return formatNumber([]byte(v[1:]))
	case tagString:
		return v.formatString()
	}
	return ""
}

func (v Value) formatString() string {
	s := string(v[1:])
	if len(v) == MaxValueBytes {
		return longPrefix + base64.RawURLEncoding.EncodeToString([]byte(s))
	}
	if s != "" && Parse(s) == v {
		return s
	}
	quoted, _ := json.Marshal(s) // a string cannot fail
	return string(quoted)
}

func formatNumber(b []byte) string {
	exponent, digits := int(int64(binary.BigEndian.Uint32(b))-exponentBias), string(b[4:len(b)-1])
	switch point := exponent + 1; {
	case point < -plainZeros || point > len(digits)+plainZeros:
		return strings.TrimSuffix(digits[:1]+"."+digits[1:], ".") + "e" + strconv.Itoa(exponent)
	case point <= 0:
		return "0." + strings.Repeat("0", -point) + digits
	case point < len(digits):
		return digits[:point] + "." + digits[point:]
	default:
		return digits + strings.Repeat("0", point-len(digits))
	}
}

// Parse reads text as a JSON scalar if it is one, and otherwise as a string without quotes.
func Parse(text string) Value {
	if rest, ok := strings.CutPrefix(text, longPrefix); ok {
		if b, err := base64.RawURLEncoding.DecodeString(rest); err == nil && len(tagString)+len(b) == MaxValueBytes {
			return tagString + Value(b)
		}
	}
	if text == strings.Trim(text, space) && utf8.ValidString(text) && json.Valid([]byte(text)) {
		if v, ok := encode([]byte(text)); ok {
			return v
		}
	}
	return encodeString([]byte(text))
}

// Matches returns the values that a look-up of text finds. A file name has no type, so 42 finds both the number and
// the string "42". With quotes it finds only the string.
func Matches(text string) []Value {
	v := Parse(text)
	if v >= tagString {
		return []Value{v}
	}
	return []Value{v, encodeString([]byte(text))}
}

// Bounds returns the range of values from one text on and before another, of which either may be empty. The range has
// one type, which is string if the two differ. Without both it has all values. The error is dc.Invalid.
func Bounds(from, to string) (start, end Value, _ error) {
	start, end = Parse(from), Parse(to)
	_, typeEnd := start.typeBounds()
	switch otherStart, otherEnd := end.typeBounds(); {
	case from == "" && to == "":
		start, end = Null, tagEnd
	case from == "":
		start = otherStart
	case to == "":
		end = typeEnd
	case typeEnd != otherEnd:
		start, end = slices.Max(Matches(from)), slices.Max(Matches(to))
	}
	if max(len(start), len(end)) == MaxValueBytes {
		return "", "", dc.Errorf(dc.Invalid, "", "",
			"from and to have at most %d bytes (KVIndexStringBytes)", dc.KVIndexStringBytes)
	}
	return start, end, nil
}

// typeBounds returns the range of all values of v's type.
func (v Value) typeBounds() (start, end Value) {
	switch {
	case v >= tagString:
		return tagString, tagEnd
	case v >= tagNegative:
		return tagNegative, tagString
	case v >= valueFalse:
		return valueFalse, tagNegative
	}
	return Null, valueFalse
}
