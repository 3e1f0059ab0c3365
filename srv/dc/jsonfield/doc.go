// Package jsonfield finds the values of a field in a JSON document, and encodes them so that they sort as bytes.
//
// The kv state machine derives index entries with it, so its results are part of the stored format and must never
// change. It leaves only validation and the unescaping of strings to encoding/json, and uses no floating point.
package jsonfield
