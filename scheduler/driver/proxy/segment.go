package proxy

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// The parts of IPv4 (RFC 791) and TCP (RFC 9293) that it takes to pass on or refuse a SYN.
const (
	headerBytes = 20 // of either, without options

	flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10
)

// A flow is the two ends of a connection of the task.
type flow struct{ from, to netip.AddrPort }

// A syn is the first packet of a connection.
type syn struct {
	flow
	sequence uint32
	segment  []byte // from the TCP header on
}

// parseSYN copies what it keeps of an IPv4 packet.
func parseSYN(packet []byte) (s syn, ok bool) {
	if len(packet) < headerBytes || packet[0]>>4 != 4 || packet[9] != unix.IPPROTO_TCP {
		return s, false
	}
	start, end := int(packet[0]&0x0f)*4, int(binary.BigEndian.Uint16(packet[2:]))
	fragment := binary.BigEndian.Uint16(packet[6:])&0x3fff != 0
	if fragment || start < headerBytes || end > len(packet) || end-start < headerBytes {
		return s, false
	}
	tcp := slices.Clone(packet[start:end])
	s.from = netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[12:])), binary.BigEndian.Uint16(tcp))
	s.to = netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[16:])), binary.BigEndian.Uint16(tcp[2:]))
	s.sequence, s.segment = binary.BigEndian.Uint32(tcp[4:]), tcp
	return s, tcp[13]&(flagSYN|flagRST|flagACK) == flagSYN
}

// reset makes the segment with which a closed port answers s.
func (s syn) reset() []byte {
	tcp := make([]byte, headerBytes)
	binary.BigEndian.PutUint16(tcp, s.to.Port())
	binary.BigEndian.PutUint16(tcp[2:], s.from.Port())
	binary.BigEndian.PutUint32(tcp[8:], s.sequence+1)
	tcp[12], tcp[13] = headerBytes/4<<4, flagRST|flagACK
	return tcp
}

// packetOf puts a segment into a packet for a raw socket, which fills in the checksum of IP. That of TCP is always
// computed: a veth link leaves it unfinished.
func packetOf(from, to netip.Addr, segment []byte) []byte {
	const version4, timeToLive = 0x45, 64
	packet := slices.Concat([]byte{0: version4, 8: timeToLive, 9: unix.IPPROTO_TCP, 11: 0},
		from.AsSlice(), to.AsSlice(), segment)
	binary.BigEndian.PutUint16(packet[2:], uint16(len(packet)))
	checksum := packet[headerBytes+16:][:2]
	clear(checksum)
	sum := uint32(unix.IPPROTO_TCP + len(segment))
	for i, b := range packet[12:] { // the addresses and the segment
		sum += uint32(b) << (8 * (1 - i%2))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(checksum, ^uint16(sum))
	return packet
}
