package files

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/pkg/sftp"
	"golang.org/x/sys/unix"
)

const (
	// maxPacketBytes is also the limit of OpenSSH's clients and of the library.
	maxPacketBytes = 256 << 10
	// maxDataBytes is the size of a read or write. As a multiple of 4 KiB it keeps pages whole, and makes a topic wait
	// for the rest of a line.
	maxDataBytes = maxPacketBytes - 4<<10

	lengthBytes = 4
	headerBytes = lengthBytes + 1 + 4 // with the type and the request's id
)

type packetType byte

const (
	typeInit          packetType = 1
	typeVersion       packetType = 2
	typeOpen          packetType = 3
	typeClose         packetType = 4
	typeRead          packetType = 5
	typeWrite         packetType = 6
	typeFstat         packetType = 8
	typeFsetstat      packetType = 10
	typeRemove        packetType = 13
	typeMkdir         packetType = 14
	typeRmdir         packetType = 15
	typeRealpath      packetType = 16
	typeRename        packetType = 18
	typeStatus        packetType = 101
	typeHandle        packetType = 102
	typeData          packetType = 103
	typeName          packetType = 104
	typeAttrs         packetType = 105
	typeExtended      packetType = 200
	typeExtendedReply packetType = 201
)

// These extensions are described in OpenSSH's file PROTOCOL.
const (
	extensionFsync  = "fsync@openssh.com"
	extensionLimits = "limits@openssh.com"
	extensionExpand = "expand-path@openssh.com"

	extensionLsetstat = "lsetstat@openssh.com"
	extensionCopy     = "copy-data"
)

// A packet begins with the space for its length, which writeTo fills in.
type packet []byte

func newPacket(t packetType, id uint32) packet { return packet{lengthBytes: byte(t)}.uint32(id) }

func (p packet) uint32(n uint32) packet { return binary.BigEndian.AppendUint32(p, n) }
func (p packet) uint64(n uint64) packet { return binary.BigEndian.AppendUint64(p, n) }
func (p packet) string(s string) packet { return append(p.uint32(uint32(len(s))), s...) }

func (p packet) writeTo(w io.Writer) error {
	binary.BigEndian.PutUint32(p, uint32(len(p)-lengthBytes))
	_, err := w.Write(p)
	return err
}

// A buffer has space for any packet.
type buffer [lengthBytes + maxPacketBytes]byte

// read returns io.EOF only between packets.
func (b *buffer) read(r io.Reader) (packet, error) {
	if _, err := io.ReadFull(r, b[:lengthBytes]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(b[:])
	if n < headerBytes-lengthBytes || n > maxPacketBytes {
		return nil, fmt.Errorf("invalid SFTP packet of %d bytes; the limit is %d", n, maxPacketBytes)
	}
	p := b[:lengthBytes+n]
	_, err := io.ReadFull(r, p[lengthBytes:])
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return p, err
}

// A request has the fields that are needed outside the library.
type request struct {
	kind      packetType
	id        uint32
	extension string

	handle        string
	path, newPath string
	flags         sftp.FileOpenFlags
	offset        int64
	length        uint32
	data          []byte // part of the packet
	has           sftp.FileAttrFlags
	attrs         *sftp.FileStat
	copy          copyRequest
}

// parse gives the request's id even if the rest is malformed.
func parse(p packet) (request, error) {
	d := decoder{rest: p[lengthBytes+1:]}
	r := request{kind: packetType(p[lengthBytes]), id: d.uint32()}
	switch r.kind {
	case typeOpen:
		r.path, r.flags = d.string(), (&sftp.Request{Flags: d.uint32()}).Pflags()
		r.has, r.attrs = d.attrs()
	case typeClose, typeFstat:
		r.handle = d.string()
	case typeRead:
		r.handle, r.offset, r.length = d.string(), d.offset(), min(d.uint32(), maxDataBytes)
	case typeWrite:
		r.handle, r.offset, r.data = d.string(), d.offset(), d.bytes()
	case typeFsetstat:
		r.handle = d.string()
		r.has, r.attrs = d.attrs()
	case typeMkdir:
		r.path = d.string()
		r.has, r.attrs = d.attrs()
	case typeRemove, typeRmdir, typeRealpath:
		r.path = d.string()
	case typeRename:
		r.path, r.newPath = d.string(), d.string()
	case typeExtended:
		switch r.extension = d.string(); r.extension {
		case extensionFsync:
			r.handle = d.string()
		case extensionExpand:
			r.path = d.string()
		case extensionLsetstat:
			r.path = d.string()
			r.has, r.attrs = d.attrs()
		case extensionCopy:
			r.copy.from, r.copy.fromOffset, r.copy.length = d.string(), d.offset(), uint64(d.offset())
			r.copy.to, r.copy.toOffset = d.string(), d.offset()
		}
	}
	return r, d.err
}

// mode gives the request's permission bits, or fallback if it has none.
func (r request) mode(fallback uint32) uint32 {
	if r.has.Permissions {
		return r.attrs.Mode & 0o7777
	}
	return fallback
}

// status is the reply for err, which may be nil. Version 3 has few codes, so the errno is in the text.
func (r request) status(err error) packet {
	code := sftp.ErrSSHFxFailure
	switch {
	case err == nil:
		code, err = sftp.ErrSSHFxOk, sftp.ErrSSHFxOk
	case errors.Is(err, io.EOF):
		code = sftp.ErrSSHFxEOF
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ELOOP):
		code = sftp.ErrSSHFxNoSuchFile
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM), errors.Is(err, unix.EROFS):
		code = sftp.ErrSSHFxPermissionDenied
	case errors.Is(err, errors.ErrUnsupported):
		code = sftp.ErrSSHFxOpUnsupported
	case errors.Is(err, sftp.ErrSSHFxBadMessage):
		code = sftp.ErrSSHFxBadMessage
	}
	return newPacket(typeStatus, r.id).uint32(uint32(code)).string(err.Error()).string("en")
}

// A decoder gives zero values for fields that are missing, and keeps the error.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) take(n uint32) (b []byte) {
	if uint64(n) > uint64(len(d.rest)) {
		d.rest, d.err = nil, sftp.ErrSSHFxBadMessage
		return nil
	}
	b, d.rest = d.rest[:n], d.rest[n:]
	return b
}

func (d *decoder) uint32() uint32 {
	if b := d.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (d *decoder) offset() int64  { return int64(d.uint32())<<32 | int64(d.uint32()) }
func (d *decoder) bytes() []byte  { return d.take(d.uint32()) }
func (d *decoder) string() string { return string(d.bytes()) }

// attrs reads the last field of a request (draft-ietf-secsh-filexfer-02, section 5). It skips extended attributes.
func (d *decoder) attrs() (sftp.FileAttrFlags, *sftp.FileStat) {
	const size, owners, permissions, times, extended = 1, 2, 4, 8, 1 << 31
	flags, attrs := d.uint32(), &sftp.FileStat{}
	has := sftp.FileAttrFlags{
		Size: flags&size != 0, UidGid: flags&owners != 0, Permissions: flags&permissions != 0, Acmodtime: flags&times != 0,
	}
	if has.Size {
		attrs.Size = uint64(d.offset())
	}
	if has.UidGid {
		attrs.UID, attrs.GID = d.uint32(), d.uint32()
	}
	if has.Permissions {
		attrs.Mode = d.uint32()
	}
	if has.Acmodtime {
		attrs.Atime, attrs.Mtime = d.uint32(), d.uint32()
	}
	if flags&extended != 0 {
		for pairs := d.uint32(); pairs > 0 && d.err == nil; pairs-- {
			_, _ = d.bytes(), d.bytes()
		}
	}
	return has, attrs
}
