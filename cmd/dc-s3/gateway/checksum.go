package gateway

import (
	"fmt"
	"io"
	"reflect"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3api/utils"
)

// A checksum is one that a client has asked for, beside the ETag.
type checksum struct {
	Algorithm types.ChecksumAlgorithm `json:"algorithm"`
	Type      types.ChecksumType      `json:"type,omitempty"`
	Value     string                  `json:"value,omitempty"`
	Parts     []string                `json:"parts,omitempty"` // their values, unless there are too many
}

// ofPart gives the checksum of a part of a multipart object; it is zero if that is not known.
func (c checksum) ofPart(number int32) checksum {
	if int(number) > len(c.Parts) {
		return checksum{}
	}
	return checksum{Algorithm: c.Algorithm, Type: c.Type, Value: c.Parts[number-1]}
}

// checksumField finds a message's field for an algorithm. A dozen types of message have one for each of ten algorithms.
func checksumField[T any](message *T, algorithm types.ChecksumAlgorithm) **string {
	if field := reflect.ValueOf(message).Elem().FieldByName("Checksum" + string(algorithm)); field.IsValid() {
		if value, ok := reflect.TypeAssert[**string](field.Addr()); ok {
			return value
		}
	}
	return new(*string)
}

// checksumOf gives the checksum in a message, or else one without a value for the algorithm.
func checksumOf[T any](message *T, algorithm types.ChecksumAlgorithm) checksum {
	for _, a := range algorithm.Values() {
		if value := *checksumField(message, a); value != nil {
			return checksum{Algorithm: a, Value: *value}
		}
	}
	return checksum{Algorithm: upper(string(algorithm))}
}

func upper(algorithm string) types.ChecksumAlgorithm {
	return types.ChecksumAlgorithm(strings.ToUpper(algorithm))
}

func withChecksum[T any](message T, c checksum) T {
	*checksumField(&message, c.Algorithm) = &c.Value
	return message
}

func (c checksum) hashType() utils.HashType {
	if c.Algorithm == "" {
		return utils.HashTypeNone
	}
	return utils.HashType(strings.ToLower(string(c.Algorithm)))
}

// reader computes the checksum of what is read. If c has a value, the last read fails unless the two are equal.
func (c checksum) reader(r io.Reader) (*utils.HashReader, error) {
	return utils.NewHashReader(r, c.Value, c.hashType())
}

// combine computes the checksum of a multipart object from those of its parts.
func (c checksum) combine(parts []*object) (_ checksum, err error) {
	if c.Algorithm != "" && len(parts) <= maxPartChecksums {
		for _, p := range parts {
			c.Parts = append(c.Parts, p.Checksum.Value)
		}
	}
	switch {
	case c.Algorithm == "":
	case c.Type == types.ChecksumTypeComposite:
		sums, err := utils.NewCompositeChecksumReader(c.hashType())
		if err != nil {
			return c, err
		}
		for _, p := range parts {
			if err := sums.Process(p.Checksum.Value); err != nil {
				return c, err
			}
		}
		c.Value = fmt.Sprintf("%s-%d", sums.Sum(), len(parts))
	default:
		c.Value = parts[0].Checksum.Value
		for _, p := range parts[1:] {
			if c.Value, err = utils.AddCRCChecksum(c.Algorithm, c.Value, p.Checksum.Value, p.st.Size); err != nil {
				return c, err
			}
		}
	}
	return c, nil
}
