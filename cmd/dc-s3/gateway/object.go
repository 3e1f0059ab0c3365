package gateway

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"
)

const (
	recordXattr  = "user.dc.s3"        // a record
	digestXattr  = "user.dc.s3.etag"   // the digest of content that was written through the mount
	versionXattr = "system.dc.version" // changes with the content, whatever is done to the mtime

	// rehashedBytes is the size up to which reading a file again is cheaper than storing its digest.
	rehashedBytes = 8 << 10
	nullVersion   = "null"
)

// A digest is the ETag of one state of a file's content.
type digest struct {
	ETag  string `json:"etag"`
	Stamp string `json:"stamp,omitempty"`
}

// A record is all that S3 has stored with an object or a part. It is one attribute, and so one commit.
type record struct {
	digest
	properties
	Checksum checksum `json:"checksum,omitzero"`
	Upload   []byte   `json:"upload,omitempty"` // a backend.MpUploadMetadata
}

// properties are what a client says about an object.
type properties struct {
	Type        string            `json:"type,omitempty"`
	Encoding    string            `json:"encoding,omitempty"`
	Disposition string            `json:"disposition,omitempty"`
	Language    string            `json:"language,omitempty"`
	Cache       string            `json:"cache,omitempty"`
	Expires     string            `json:"expires,omitempty"`
	Metadata    map[string]string `json:"metadata,omitempty"`
	Tags        map[string]string `json:"tags,omitempty"`
	// Raw has the values that are not UTF-8 once more, by their headers. A string of JSON cannot hold them.
	Raw map[string][]byte `json:"raw,omitempty"`
}

// complete adds the tags of a request and the metadata in its query, and drops the encoding that only its transfer had.
func (p properties) complete(ctx context.Context, tagging string) (properties, error) {
	more, err := queryMetadata(ctx)
	if err != nil {
		return p, err
	}
	if len(more) > 0 {
		p.Metadata = maps.Collect(maps.All(p.Metadata))
		maps.Copy(p.Metadata, more)
	}
	p.joinRepeated(&ctx.(*fasthttp.RequestCtx).Request.Header)
	var encodings []string
	for name := range strings.SplitSeq(p.Encoding, ",") {
		if strings.TrimSpace(name) != "aws-chunked" {
			encodings = append(encodings, name)
		}
	}
	p.Encoding = strings.TrimSpace(strings.Join(encodings, ","))
	if err := p.preserve(); err != nil {
		return p, err
	}
	p.Tags, err = backend.ParseObjectTags(tagging)
	return p, err
}

// upload gives the id of the multipart upload that made the object, and the offsets at which its parts end.
func (r *record) upload() (upload backend.MpUploadMetadata) {
	if r.Upload != nil {
		upload, _ = backend.UnmarshalMpUploadMetadata(r.Upload, false) // if it is damaged, there are no parts
	}
	return upload
}

// An object is an open file with its record, so content and metadata belong together even if the key is replaced.
type object struct {
	file
	record
	st unix.Stat_t
	unfinished

	// Only a large object whose stamp has changed has these; see largeETag.
	interim    string // the ETag that it has had while its own was being verified
	unverified string // its own ETag, during that time
}

func (o *object) modified() time.Time { return time.Unix(o.st.Mtim.Sec, 0).UTC() }

// openStored opens an object with its record as that is stored.
func (r *request) openStored(dir file, key string) (_ *object, err error) {
	if _, _, err := splitKey(key); err != nil {
		return nil, err
	}
	o := new(object)
	if o.file, err = dir.open(key, unix.O_NONBLOCK|unix.O_NOCTTY); absent(err) { // a FIFO must not block
		return nil, errNoSuchKey
	} else if err != nil {
		return nil, err
	}
	if o.st, err = o.stat(""); err == nil && r.isPublic && mayBePlanted(dir, key, o.st) {
		if r.reopened++; o.st.Nlink <= 1 && r.reopened < maxAttempts { // it may only have been replaced or changed
			o.Close()
			return r.openStored(dir, key)
		}
		err = unix.EPERM
	} else if err == nil {
		o.record, err = parseJSON[record](r.store.records.read(o.file, o.st))
		o.restore()
	}
	if strings.HasSuffix(key, "/") && o.ETag != "" { // a directory is an object only if it was put as one
		o.st.Size = 0
	} else if err == nil && !isRegular(o.st) {
		err = errNoSuchKey
	}
	if err != nil {
		o.Close()
		return nil, err
	}
	return o, nil
}

// openObject opens an object with a record that fits its present content.
func (r *request) openObject(dir file, key string) (*object, error) {
	return r.openHashed(dir, key, r.store.hashedBytes)
}

// openHashed is openObject with the size up to which it waits for an MD5.
func (r *request) openHashed(dir file, key string, upToBytes int64) (*object, error) {
	o, err := r.openStored(dir, key)
	if err != nil || isDir(o.st) {
		return o, err
	}
	if err := r.refresh(o, upToBytes); err != nil {
		o.Close()
		return nil, err
	}
	return o, nil
}

func checkVersion(id *string) error {
	if id != nil && *id != "" && *id != nullVersion {
		return s3err.GetInvalidArgumentErr(s3err.InvalidArgVersionId, *id)
	}
	return nil
}

// stamp identifies a state of a file's content.
func (f file) stamp(st unix.Stat_t) (string, error) {
	version, err := f.xattr(versionXattr)
	return formatStamp(st.Size, st.Mtim.Nano(), string(version)), err
}

func formatStamp(size, mtime int64, version string) string {
	return fmt.Sprintf("%d %d %s", size, mtime, version)
}

// unchanged tells whether the content is still that of the stamp.
func (f file) unchanged(stamp string) bool {
	st, err := f.stat("")
	if err != nil {
		return false
	}
	now, err := f.stamp(st)
	return err == nil && now == stamp
}

// A section is a range of a file. Closing it closes the file.
type section struct {
	io.Reader
	io.Closer
}

func (f file) section(offset, length int64) section {
	return section{io.NewSectionReader(f, offset, max(length, 0)), f}
}

// WriteTo reads in large pieces, since each read is a request to the daemon.
func (s section) WriteTo(w io.Writer) (int64, error) {
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	return io.CopyBuffer(struct{ io.Writer }{w}, s.Reader, buf[:])
}
