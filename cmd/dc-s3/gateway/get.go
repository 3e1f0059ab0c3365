package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"path"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
)

func (s *store) GetObject(ctx context.Context, in *s3.GetObjectInput) (*s3.GetObjectOutput, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (*s3.GetObjectOutput, error) {
		if err := cmp.Or(r.checkGranted(*in.Key), checkVersion(in.VersionId)); err != nil {
			return nil, err
		}
		o, err := r.openObject(r.bucket, *in.Key)
		if err != nil {
			return nil, err
		}
		out, err := o.get(in, r.header("If-Range"))
		if err != nil {
			r.http.Response.Header.Set("ETag", o.ETag) // a 304 must have it
			if refusal, ok := errors.AsType[s3err.S3Error](err); ok && refusal.StatusCode() == http.StatusNotModified {
				for name, value := range map[string]string{"Cache-Control": o.Cache, "Expires": o.Expires} {
					if value != "" {
						r.http.Response.Header.Set(name, value)
					}
				}
			}
			o.Close()
		}
		return out, err
	})
}

func (o *object) get(in *s3.GetObjectInput, ifRange string) (*s3.GetObjectOutput, error) {
	err := o.evaluate(backend.PreConditions{
		IfMatch: in.IfMatch, IfNoneMatch: in.IfNoneMatch, IfModSince: in.IfModifiedSince,
		IfUnmodeSince: in.IfUnmodifiedSince,
	})
	if err != nil {
		return nil, err
	}
	if in.IfMatch != nil && mentions(*in.IfMatch, o.interim) { // a download in ranges sees one ETag
		o.ETag = o.interim
	}
	out := s3.GetObjectOutput{
		ETag: &o.ETag, LastModified: new(o.modified()), AcceptRanges: new("bytes"), Metadata: o.Metadata,
		ContentType:     new(cmp.Or(o.Type, mime.TypeByExtension(path.Ext(*in.Key)), "binary/octet-stream")),
		ContentEncoding: &o.Encoding, ContentDisposition: &o.Disposition, ContentLanguage: &o.Language,
		CacheControl: &o.Cache, ExpiresString: &o.Expires,
	}
	wanted := *in.Range
	if ifRange != "" && !backend.AreEtagsSame(ifRange, o.ETag) && ifRange != o.modified().Format(http.TimeFormat) {
		wanted = "" // the client has a part of another version
	}
	offset, length, partial, err := backend.ParseObjectRange(o.st.Size, wanted)
	if in.PartNumber != nil {
		offset, length, out.PartsCount, err = o.part(*in.PartNumber)
		partial = length > 0
	}
	if err != nil {
		return nil, err
	}
	if partial {
		out.ContentRange = new(fmt.Sprintf("bytes %d-%d/%d", offset, offset+length-1, o.st.Size))
	}
	if len(o.Tags) > 0 {
		out.TagCount = new(int32(len(o.Tags)))
	}
	var sum checksum
	if out.PartsCount != nil {
		sum = o.Checksum.ofPart(*in.PartNumber)
	} else if in.ChecksumMode == types.ChecksumModeEnabled && length == o.st.Size {
		sum = o.Checksum
	}
	content := o.section(offset, length)
	if length > rehashedBytes {
		content.Reader = &download{content.Reader, o, length}
	}
	out.ContentLength, out.Body, out.ChecksumType = &length, content, sum.Type
	return new(withChecksum(out, sum)), nil
}

// A download withholds its last bytes if the file was edited meanwhile, so that the client does not keep a mixture.
type download struct {
	from io.Reader
	o    *object
	left int64
}

func (d *download) Read(p []byte) (int, error) {
	n, err := d.from.Read(p)
	if d.left -= int64(n); n > 0 && d.left == 0 {
		if st, err := d.o.stat(""); err != nil || st.Mtim != d.o.st.Mtim {
			return 0, cmp.Or(err, errSourceChanged)
		}
	}
	return n, err
}

// evaluate judges the conditions of a read. versitygw knows no lists of ETags, and fails If-Unmodified-Since for an
// object of that very second.
func (o *object) evaluate(c backend.PreConditions) error {
	if c.IfMatch != nil && o.awaits(*c.IfMatch) {
		return errHashing
	}
	etag := backend.TrimEtag(&o.ETag)
	if c.IfMatch != nil && o.matches(*c.IfMatch) {
		c.IfMatch = etag
	}
	if c.IfNoneMatch != nil && o.matches(weak(*c.IfNoneMatch)) {
		c.IfNoneMatch = etag
	}
	if c.IfUnmodeSince != nil {
		c.IfUnmodeSince = new(c.IfUnmodeSince.Add(time.Nanosecond))
	}
	return backend.EvaluatePreconditions(o.ETag, o.modified(), c)
}

// part gives the range of a part. An object that was put whole is its own first part, and has no count.
func (o *object) part(number int32) (offset, length int64, count *int32, _ error) {
	ends := o.upload().Parts
	if len(ends) > 0 {
		count = new(int32(len(ends)))
	} else {
		ends = []int64{o.st.Size}
	}
	if int(number) > len(ends) {
		return 0, 0, nil, s3err.GetInvalidPartNumberRangeErr(int32(len(ends)), number)
	}
	if number > 1 {
		offset = ends[number-2]
	}
	return offset, max(ends[number-1]-offset, 0), count, nil
}

func (s *store) HeadObject(ctx context.Context, in *s3.HeadObjectInput) (*s3.HeadObjectOutput, error) {
	got, err := s.GetObject(ctx, &s3.GetObjectInput{
		Bucket: in.Bucket, Key: in.Key, VersionId: in.VersionId, Range: in.Range, PartNumber: in.PartNumber,
		IfMatch: in.IfMatch, IfNoneMatch: in.IfNoneMatch, ChecksumMode: in.ChecksumMode,
		IfModifiedSince: in.IfModifiedSince, IfUnmodifiedSince: in.IfUnmodifiedSince,
	})
	if err != nil {
		return nil, err
	}
	got.Body.Close()
	return new(withChecksum(s3.HeadObjectOutput{
		ETag: got.ETag, LastModified: got.LastModified, AcceptRanges: got.AcceptRanges, Metadata: got.Metadata,
		ContentType: got.ContentType, ContentEncoding: got.ContentEncoding, ContentLanguage: got.ContentLanguage,
		ContentDisposition: got.ContentDisposition, CacheControl: got.CacheControl, ExpiresString: got.ExpiresString,
		ContentLength: got.ContentLength, ContentRange: got.ContentRange, PartsCount: got.PartsCount,
		TagCount: got.TagCount, ChecksumType: got.ChecksumType,
	}, checksumOf(got, ""))), nil
}

// withStored runs do on an object whose ETag does not matter.
func (s *store) withStored(ctx context.Context, bucket, key, version string, do func(*object) error) error {
	return s.serve(ctx, bucket, func(r *request) error {
		if err := checkVersion(&version); err != nil {
			return err
		}
		o, err := r.openStored(r.bucket, key)
		if err != nil {
			return err
		}
		defer o.Close()
		return do(o)
	})
}

func (s *store) GetObjectTagging(ctx context.Context, bucket, key, version string) (tags map[string]string, err error) {
	err = s.withStored(ctx, bucket, key, version, func(o *object) error {
		tags = o.Tags
		return nil
	})
	return tags, err
}

func (s *store) PutObjectTagging(ctx context.Context, bucket, key, version string, tags map[string]string) error {
	return s.withStored(ctx, bucket, key, version, func(o *object) error {
		o.Tags = tags
		return cmp.Or(storeJSON(o.file, recordXattr, o.record), o.Sync())
	})
}

func (s *store) DeleteObjectTagging(ctx context.Context, bucket, key, version string) error {
	return s.PutObjectTagging(ctx, bucket, key, version, nil)
}
