package file

import (
	"fmt"
	"strings"
	"time"

	"missingos/srv/dc"
)

// A Code is an erasure code: it turns a block into K pieces of data and M of parity, any K of which give the block.
// Zero is none. Its values are stored. See docs/design/erasure.md.
type Code uint8

var codeShapes = [...]struct{ k, m int }{{}, {2, 2}, {3, 2}, {4, 2}, {6, 2}, {6, 3}, {8, 3}, {10, 4}}

// Limits of coding.
const (
	// MinCodedBytes is the length below which a block keeps its copies.
	MinCodedBytes = 1 * dc.MiB
	// DefaultCodeAge is the age from which blocks are coded, unless the setting names another.
	DefaultCodeAge = 24 * time.Hour
)

// ParseCode reads a code such as 4+2.
func ParseCode(word string) (Code, error) {
	var names []string
	for c := Code(1); int(c) < len(codeShapes); c++ {
		if c.String() == word {
			return c, nil
		}
		names = append(names, c.String())
	}
	return 0, dc.Errorf(dc.Invalid, "", "", "%q is not one of the codes %s", word, strings.Join(names, ", "))
}

// Data is K, the number of pieces that give the block.
func (c Code) Data() int { return codeShapes[c].k }

// Parity is M, the number of pieces that may be lost.
func (c Code) Parity() int { return codeShapes[c].m }

// Pieces is K+M.
func (c Code) Pieces() int { return c.Data() + c.Parity() }

func (c Code) String() string { return fmt.Sprintf("%d+%d", c.Data(), c.Parity()) }

// A Coding is the setting `code`: a [Code], and the age from which blocks get it. Its values are stored.
type Coding int64

const (
	codeBits = 3
	// CodingOff turns off a code that is set further up.
	CodingOff Coding = 1 << codeBits
)

// NewCoding rounds the age down to milliseconds.
func NewCoding(c Code, after time.Duration) Coding {
	return Coding(after.Milliseconds())<<codeBits | Coding(c)
}

// Code is 0 for [CodingOff] and [None].
func (c Coding) Code() Code { return Code(max(c, 0) % (1 << codeBits)) }

// After is the age from which blocks are coded.
func (c Coding) After() time.Duration { return time.Duration(c>>codeBits) * time.Millisecond }
