package compat

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"go/types"
	"math"
	"reflect"
	"slices"
	"time"
)

var sampleBytes = []byte("\xff bytes")

// A sampleText stands for a string. JSON would let a string take the base64 of a field that used to be bytes.
type sampleText string

func (s *sampleText) UnmarshalText(text []byte) error {
	if string(text) == base64.StdEncoding.EncodeToString(sampleBytes) {
		return errors.New("bytes have become a string")
	}
	*s = sampleText(text)
	return nil
}

// Numbers are extreme, so that they fit no narrower type.
var basicSamples = map[types.BasicKind]reflect.Value{
	types.Bool: reflect.ValueOf(true), types.String: reflect.ValueOf(sampleText("a text")),
	types.Int: reflect.ValueOf(math.MinInt), types.Uint: reflect.ValueOf(uint(math.MaxUint)),
	types.Int8: reflect.ValueOf(int8(math.MinInt8)), types.Uint8: reflect.ValueOf(uint8(math.MaxUint8)),
	types.Int16: reflect.ValueOf(int16(math.MinInt16)), types.Uint16: reflect.ValueOf(uint16(math.MaxUint16)),
	types.Int32: reflect.ValueOf(int32(math.MinInt32)), types.Uint32: reflect.ValueOf(uint32(math.MaxUint32)),
	types.Int64: reflect.ValueOf(int64(math.MinInt64)), types.Uint64: reflect.ValueOf(uint64(math.MaxUint64)),
	types.Float32: reflect.ValueOf(float32(0.5)), types.Float64: reflect.ValueOf(math.Pi),
	types.Uintptr: reflect.ValueOf(uintptr(math.MaxUint)),
}

// sample returns a value with every field set, of a type that has the same JSON as t. outer are the types around t.
func sample(t types.Type, outer ...types.Type) reflect.Value {
	has := func(method string) bool { return types.NewMethodSet(types.NewPointer(t)).Lookup(nil, method) != nil }
	switch {
	case t.String() == "time.Time":
		return reflect.ValueOf(time.Date(2001, 2, 3, 4, 5, 6, 7, time.UTC))
	case has("UnmarshalJSON"), slices.Contains(outer, t): // a json.RawMessage, or a type that contains itself
		return reflect.ValueOf(json.RawMessage("{}"))
	case has("UnmarshalText"):
		return basicSamples[types.String]
	}
	outer = append(outer, t)
	switch u := t.Underlying().(type) {
	case *types.Basic:
		return basicSamples[u.Kind()]
	case *types.Pointer:
		return sample(u.Elem(), outer...)
	case *types.Slice:
		elem := sample(u.Elem(), outer...)
		if elem.Kind() == reflect.Uint8 {
			return reflect.ValueOf(sampleBytes)
		}
		return reflect.Append(reflect.Zero(reflect.SliceOf(elem.Type())), elem)
	case *types.Array:
		elem := sample(u.Elem(), outer...)
		array := reflect.New(reflect.ArrayOf(int(u.Len()), elem.Type())).Elem()
		for i := range array.Len() {
			array.Index(i).Set(elem)
		}
		return array
	case *types.Map:
		key, elem := sample(u.Key(), outer...), sample(u.Elem(), outer...)
		m := reflect.MakeMap(reflect.MapOf(key.Type(), elem.Type()))
		m.SetMapIndex(key, elem)
		return m
	case *types.Struct:
		return sampleStruct(u, outer)
	}
	panic(fmt.Sprint("JSON cannot decode the last of ", outer))
}

func sampleStruct(s *types.Struct, outer []types.Type) reflect.Value {
	var fields []reflect.StructField
	var values []reflect.Value
	for i := range s.NumFields() {
		f, tag := s.Field(i), reflect.StructTag(s.Tag(i))
		if !f.Exported() && !f.Embedded() || tag.Get("json") == "-" {
			continue
		}
		value := sample(f.Type(), outer...)
		field := reflect.StructField{Name: f.Name(), Type: value.Type(), Tag: tag}
		if f.Embedded() && value.Kind() == reflect.Struct {
			field.Name, field.Anonymous = "Embedded"+f.Name(), true // reflect takes only exported names
		} else if !f.Exported() {
			continue
		}
		fields, values = append(fields, field), append(values, value)
	}
	whole := reflect.New(reflect.StructOf(fields)).Elem()
	for i, value := range values {
		whole.Field(i).Set(value)
	}
	return whole
}

// decodesWhole decodes a recorded value as t, encodes it again, and says what is lost.
func decodesWhole(recorded json.RawMessage, t types.Type) error {
	value := reflect.New(sample(t).Type()).Interface()
	if err := json.Unmarshal(recorded, value); err != nil {
		return err
	}
	again, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return contains("", again, recorded)
}

// contains compares two JSON values, of which got may have further keys.
func contains(path string, got, want json.RawMessage) error {
	gotParts, wantParts := partsOf(got), partsOf(want)
	if got == nil {
		return fmt.Errorf("%s is lost", path)
	} else if wantParts == nil && string(got) != string(want) {
		return fmt.Errorf("%s has changed from %s to %s", path, want, got)
	}
	var errs []error
	for key, part := range wantParts {
		errs = append(errs, contains(path+"."+key, gotParts[key], part))
	}
	return errors.Join(errs...)
}

// partsOf returns the members of an object or the elements of an array, and nil for other values.
func partsOf(value json.RawMessage) (parts map[string]json.RawMessage) {
	var elements []json.RawMessage
	if json.Unmarshal(value, &parts) == nil || json.Unmarshal(value, &elements) != nil {
		return parts
	}
	parts = map[string]json.RawMessage{}
	for i, element := range elements {
		parts[fmt.Sprint(i)] = element
	}
	return parts
}
