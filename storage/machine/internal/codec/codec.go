// Package codec reads and writes the rows of the state machines that store plain protobuf messages.
//
// A machine reads only what it wrote, so a failure is a broken invariant and panics: divergence is worse than a crash.
package codec

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"missingos/storage"
)

// Load reads the row at key into m. If there is none, it returns false and leaves m as it is.
func Load(r storage.Reader, key []byte, m proto.Message) bool {
	value, ok := r.Get(key)
	if ok {
		Decode(value, m)
	}
	return ok
}

// Decode replaces the content of m with that of value.
func Decode(value []byte, m proto.Message) {
	if err := proto.Unmarshal(value, m); err != nil {
		panic(fmt.Sprintf("a %T does not decode: %v", m, err))
	}
}

// Encode gives the same bytes on every replica, also for messages with maps.
func Encode(m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil { // only for strings that are not UTF-8, and all come out of commands that decoded
		panic(fmt.Sprintf("a %T does not encode: %v", m, err))
	}
	return b
}
