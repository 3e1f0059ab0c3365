package dcpb

import (
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/proto"
)

// Digest is the sum of the digests of the map's records, so it does not depend on their order and can be updated one
// record at a time. Two versions of the program may encode a record differently; a mismatch must only cost a transfer.
func (m *MetaMap) Digest() (sum uint64) {
	for _, n := range m.Nodes {
		sum += n.Digest()
	}
	for _, g := range m.Groups {
		sum += g.Digest()
	}
	return sum
}

// Digest is a hash of the record.
func (n *MetaMapNode) Digest() uint64 { return digest(n) }

// Digest is a hash of the record.
func (g *MetaMapGroup) Digest() uint64 { return digest(g) }

func digest(record proto.Message) uint64 {
	b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(record) // it was decoded, so it can be encoded
	sum := sha256.Sum256(b)
	return binary.LittleEndian.Uint64(sum[:])
}
