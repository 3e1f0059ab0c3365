package gateway

import (
	"context"
	"crypto/md5"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

type buffer [512 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

func (s *store) PutObject(ctx context.Context, in s3response.PutObjectInput) (s3response.PutObjectOutput, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.PutObjectOutput, _ error) {
		given, err := properties{
			Type: *in.ContentType, Encoding: *in.ContentEncoding, Disposition: *in.ContentDisposition,
			Language: *in.ContentLanguage, Cache: *in.CacheControl, Expires: *in.Expires, Metadata: in.Metadata,
		}.complete(ctx, *in.Tagging)
		if err != nil {
			return out, err
		}
		content, err := r.checkForm(in.Body)
		if err != nil {
			return out, err
		}
		// The length of a form includes what follows its file.
		b := body{content, *in.ContentLength, !r.http.IsPost(), checksumOf(&in, in.ChecksumAlgorithm)}
		rec := record{properties: given}
		if b.exact && b.length <= maxCreatedBytes {
			err = r.putSmall(*in.Key, b, &rec)
		} else {
			_, err = r.put(*in.Key, func(o *object) error {
				err := b.copyTo(o, &rec)
				o.record = rec
				return err
			})
		}
		if err != nil {
			return out, err
		}
		out.ETag, out.ChecksumType = rec.ETag, rec.Checksum.Type
		return withChecksum(out, rec.Checksum), nil
	})
}

// put stores an object whose content and record fill provides, if the request's conditions hold. The result is closed.
func (r *request) put(key string, fill func(*object) error) (o *object, err error) {
	path, _, err := splitKey(key)
	if err != nil {
		return nil, err
	}
	when := r.writeCondition()
	if err := r.check(when, r.bucket, key); err != nil { // before the content is received
		return nil, err
	}
	o, err = r.newObjectNear(path)
	if err == nil {
		o.replaces = func() int64 { return r.sizeOf(key) }
		if err = fill(o); err == nil {
			err = r.publish(o, key, when)
		}
		o.discard()
	}
	if err != nil {
		r.pruneMade()
	}
	return o, err
}

// newObjectNear begins a file in the deepest directory of path that exists. The others would be listed while content
// arrives, and stay after a crash. They will inherit from it what the file does.
func (r *request) newObjectNear(path string) (o *object, _ error) {
	for ; ; path, _ = parentOf(path) {
		dir, err := r.bucket.open(path, unix.O_PATH|unix.O_DIRECTORY)
		if err == nil {
			o, err = r.newObject(dir)
			dir.Close()
		}
		if path == "" || !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE) {
			return o, err
		}
	}
}

func (r *request) pruneMade() {
	for _, dir := range slices.Backward(r.made) {
		r.pruneOne(dir)
	}
}

// sizeOf gives the size of an object, or 0 if there is none.
func (r *request) sizeOf(key string) int64 {
	f, err := r.bucket.open(key, unix.O_PATH)
	if err != nil {
		return 0
	}
	defer f.Close()
	if st, err := f.stat(""); err == nil && isRegular(st) {
		return st.Size
	}
	return 0
}

// A body is content with what the client has said about it.
type body struct {
	io.Reader
	length   int64
	exact    bool
	checksum checksum
}

// trailer gives the algorithm of the checksum that follows the content, if any.
func trailer(r io.Reader) types.ChecksumAlgorithm {
	if chunks, ok := r.(middlewares.ChecksumReader); ok {
		return upper(chunks.Algorithm())
	}
	return ""
}

// copyTo copies and verifies the content, and sets the ETag and the checksum of rec.
func (b body) copyTo(w io.Writer, rec *record) error {
	if b.length > maxPutBytes {
		return s3err.GetEntityTooLargeErr(b.length, maxPutBytes)
	}
	from, sum := b.Reader, b.checksum
	var value func() string
	if a := trailer(from); a != "" && sum.Value == "" { // versitygw verifies that one
		sum.Algorithm, value = a, from.(middlewares.ChecksumReader).Checksum
	} else {
		verifier, err := sum.reader(from)
		if err != nil {
			return err
		}
		from, value = verifier, verifier.Sum
	}
	etag, length, err := copyHashing(w, from, b.length)
	if err != nil {
		return err
	}
	if length > b.length || b.exact && length < b.length { // a connection that breaks looks like the end of the body
		return s3err.GetAPIError(s3err.ErrIncompleteBody)
	}
	rec.ETag, rec.Checksum = etag, checksum{}
	if sum.Algorithm != "" {
		rec.Checksum = checksum{Algorithm: sum.Algorithm, Type: types.ChecksumTypeFullObject, Value: value()}
	}
	return nil
}

// copyHashing computes the ETag while it waits for the writes. It stops once it has passed the limit.
func copyHashing(w io.Writer, r io.Reader, limit int64) (etag string, length int64, _ error) {
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	h := md5.New()
	for more := true; more && length <= limit; {
		// io.ReadFull would drop an error that comes with the last bytes, which is how a wrong checksum is reported.
		n := 0
		for more && n < len(buf) {
			m, err := r.Read(buf[n:])
			if n, more = n+m, err == nil; err != nil && !errors.Is(err, io.EOF) {
				return "", 0, err
			}
		}
		var hashing sync.WaitGroup
		hashing.Go(func() { h.Write(buf[:n]) })
		_, err := w.Write(buf[:n])
		if hashing.Wait(); err != nil {
			return "", 0, err
		}
		length += int64(n)
	}
	return backend.GenerateEtag(h), length, nil
}

// A condition judges the object that is about to be replaced or removed, which is nil if there is none.
type condition func(*object) error

// writeCondition reads If-Match and If-None-Match, which versitygw does not pass on for a copy. It is nil without them.
func (r *request) writeCondition() condition {
	return conditionOf(r.header("If-Match"), r.header("If-None-Match"))
}

func conditionOf(match, noneMatch string) condition {
	if match == "" && noneMatch == "" {
		return nil
	}
	return func(o *object) error {
		switch {
		case match != "" && o == nil:
			return errNoSuchKey
		case o != nil && o.awaits(match+","+noneMatch):
			return errHashing
		case match != "" && !o.matches(match):
			return s3err.GetPreconditionFailedErr(s3err.ConditionIfMatch)
		case noneMatch != "" && o != nil && o.matches(weak(noneMatch)):
			return s3err.GetPreconditionFailedErr(s3err.ConditionIfNoneMatch)
		}
		return nil
	}
}

// weak prepares a list of ETags for the weak comparison of RFC 9110, which If-None-Match uses.
func weak(etags string) string { return strings.ReplaceAll(etags, "W/", "") }

func (o *object) matches(etags string) bool {
	for etag := range strings.SplitSeq(etags, ",") {
		if etag = strings.Trim(etag, ` "`); etag == "*" || backend.AreEtagsSame(etag, o.ETag) {
			return true
		}
	}
	return o.interim != "" && !strings.Contains(etags, "W/") && mentions(etags, o.interim)
}

func (r *request) check(when condition, dir file, key string) error {
	if when == nil {
		return nil
	}
	o, err := r.openObject(dir, key)
	if errors.Is(err, errNoSuchKey) {
		return when(nil)
	} else if err != nil {
		return err
	}
	defer o.Close()
	return when(o)
}
