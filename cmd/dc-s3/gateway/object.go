package gateway

import (
	"context"
	"crypto/md5"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sync/singleflight"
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
	if o.st, err = o.stat(""); err == nil {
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
	o, err := r.openStored(dir, key)
	if err != nil || isDir(o.st) {
		return o, err
	}
	if err := r.refresh(o); err != nil {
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

// refresh corrects the record of a file that was written through the mount.
func (r *request) refresh(o *object) error {
	stamp, err := o.stamp(o.st)
	if err != nil || stamp == o.Stamp {
		return err
	}
	var etag string
	switch {
	case o.st.Size <= rehashedBytes:
		etag, err = o.hash()
	case o.st.Size <= maxHashedBytes:
		etag, err = r.hashOnce(o, stamp)
	default:
		etag = opaqueETag(o.st, stamp)
	}
	if etag != o.ETag {
		o.Checksum, o.Upload = checksum{}, nil
		// rclone and s3cmd would believe these rather than the ETag and the time.
		for _, name := range []string{"md5chksum", "mtime", "s3cmd-attrs"} {
			delete(o.Metadata, name)
		}
	}
	o.digest = digest{etag, stamp}
	return err
}

// opaqueETag has the form of a multipart object's, which no client takes for an MD5.
func opaqueETag(st unix.Stat_t, stamp string) string {
	return fmt.Sprintf(`"%x-1"`, md5.Sum(fmt.Appendln(nil, st.Ino, stamp)))
}

// hashOnce is hash with the result stored, and shared among the requests that wait for it. One that has waited too long
// asks its client to try again, while the hashing goes on.
func (r *request) hashOnce(o *object, stamp string) (string, error) {
	if known, err := loadJSON[digest](o.file, digestXattr); err != nil || known.Stamp == stamp {
		return known.ETag, err
	}
	// The hashing needs a descriptor of its own before this request can end and close o.
	own := *o
	var err error
	if own.file, err = o.dup(); err != nil {
		return "", err
	}
	shared := r.store.hashing.DoChan(fmt.Sprintln(o.st.Ino, stamp), func() (any, error) {
		defer lockThread()()
		etag, err := own.hash()
		if err == nil && own.unchanged(stamp) {
			// This thread has the server's ids, since the reader may not be allowed to write. If it fails, the next
			// request hashes again.
			_ = storeJSON(own.file, digestXattr, digest{etag, stamp})
		}
		return etag, err
	})
	hashed := make(chan singleflight.Result, 1)
	go func() {
		defer own.Close()
		hashed <- <-shared
	}()
	select {
	case result := <-hashed:
		return result.Val.(string), result.Err
	case <-time.After(r.store.hashTimeout):
		return "", errHashing
	}
}

// hash computes the ETag. A multipart object keeps its own if it was only touched, copied or compacted.
func (o *object) hash() (string, error) {
	if ends := o.upload().Parts; len(ends) > 0 && ends[len(ends)-1] == o.st.Size {
		sums, start := md5.New(), int64(0)
		for _, end := range ends {
			sum, err := o.md5(start, end-start)
			if err != nil {
				return "", err
			}
			sums.Write(sum)
			start = max(start, end)
		}
		if fmt.Sprintf(`"%x-%d"`, sums.Sum(nil), len(ends)) == o.ETag {
			return o.ETag, nil
		}
	}
	sum, err := o.md5(0, o.st.Size)
	return fmt.Sprintf(`"%x"`, sum), err
}

func (o *object) md5(offset, length int64) ([]byte, error) {
	h := md5.New()
	_, err := o.section(offset, length).WriteTo(h)
	return h.Sum(nil), err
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
