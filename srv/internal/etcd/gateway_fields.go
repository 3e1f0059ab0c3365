package etcd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// unmarshalKnown ignores the fields that m does not have, as etcd's gateway does. protojson then also ignores unknown
// names of enum values, which would turn a misspelt compare into another one, so those are looked for afterwards.
func unmarshalKnown(text []byte, m proto.Message) error {
	options := protojson.UnmarshalOptions{RecursionLimit: maxDepth}
	if options.Unmarshal(text, m) == nil {
		return nil
	}
	options.DiscardUnknown = true
	if err := options.Unmarshal(text, m); err != nil {
		return err
	}
	return checkEnums(json.NewDecoder(bytes.NewReader(text)), m.ProtoReflect().Descriptor(), nil)
}

// checkEnums reads one value that protojson has accepted for a field, or without one for a whole message.
func checkEnums(d *json.Decoder, message protoreflect.MessageDescriptor, field protoreflect.FieldDescriptor) error {
	token, err := d.Token()
	switch token := token.(type) {
	case string:
		if field.Enum().Values().ByName(protoreflect.Name(token)) == nil {
			return fmt.Errorf("%.60q is not a value of %s", token, field.Name())
		}
	case json.Delim:
		for err == nil && d.More() {
			if token == '[' {
				err = checkEnums(d, message, field)
			} else {
				err = checkMember(d, message.Fields())
			}
		}
		if err == nil {
			_, err = d.Token()
		}
	}
	return err
}

func checkMember(d *json.Decoder, fields protoreflect.FieldDescriptors) error {
	token, err := d.Token()
	if err != nil {
		return err
	}
	name, _ := token.(string)
	field := cmp.Or(fields.ByJSONName(name), fields.ByTextName(name))
	if field == nil || field.Message() == nil && field.Enum() == nil {
		return d.Decode(new(json.RawMessage))
	}
	return checkEnums(d, field.Message(), field)
}
