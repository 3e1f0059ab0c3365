package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

var errSourceChanged = errors.New("the file was changed through the mount while it was read")

func (s *store) CopyObject(ctx context.Context, in s3response.CopyObjectInput) (s3response.CopyObjectOutput, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.CopyObjectOutput, _ error) {
		r.reportProgress(time.Now())
		source, err := r.openSource(*in.CopySource, backend.PreConditions{
			IfMatch: in.CopySourceIfMatch, IfNoneMatch: in.CopySourceIfNoneMatch,
			IfModSince: in.CopySourceIfModifiedSince, IfUnmodeSince: in.CopySourceIfUnmodifiedSince,
		})
		if err != nil {
			return out, err
		}
		defer source.Close()
		if source.st.Size > maxPutBytes {
			return out, s3err.GetCopySourceObjectTooLargeErr(maxPutBytes)
		}
		given, err := copiedProperties(ctx, in, source.properties)
		if err != nil {
			return out, err
		}
		o, err := r.put(*in.Key, func(o *object) error {
			o.properties = given
			algorithm := cmp.Or(upper(string(in.ChecksumAlgorithm)), source.Checksum.Algorithm)
			if source.st.Size > s.hashedBytes && algorithm == source.Checksum.Algorithm {
				return o.copyUnread(source)
			}
			return o.copyFrom(source, 0, source.st.Size, algorithm)
		})
		if err != nil {
			return out, err
		}
		out.CopyObjectResult = new(withChecksum(s3response.CopyObjectResult{
			ETag: &o.ETag, LastModified: new(o.modified()), ChecksumType: o.Checksum.Type,
		}, o.Checksum))
		return out, nil
	})
}

func copiedProperties(ctx context.Context, in s3response.CopyObjectInput, source properties) (properties, error) {
	p, err := properties{
		Type: *in.ContentType, Encoding: *in.ContentEncoding, Disposition: *in.ContentDisposition,
		Language: *in.ContentLanguage, Cache: *in.CacheControl, Expires: *in.Expires, Metadata: in.Metadata,
	}.complete(ctx, *in.Tagging)
	if in.TaggingDirective != types.TaggingDirectiveReplace {
		p.Tags = source.Tags
	}
	if in.MetadataDirective == types.MetadataDirectiveReplace {
		return p, err
	}
	bucket, key, _, _ := backend.ParseCopySource(*in.CopySource)
	if bucket == *in.Bucket && key == *in.Key && in.ChecksumAlgorithm == "" {
		return p, s3err.GetAPIError(s3err.ErrInvalidCopyDest)
	}
	source.Tags = p.Tags
	return source, err
}

func (s *store) UploadPartCopy(ctx context.Context, in *s3.UploadPartCopyInput) (s3response.CopyPartResult, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.CopyPartResult, _ error) {
		r.reportProgress(time.Now())
		source, err := r.openSource(*in.CopySource, backend.PreConditions{
			IfMatch: in.CopySourceIfMatch, IfNoneMatch: in.CopySourceIfNoneMatch,
			IfModSince: in.CopySourceIfModifiedSince, IfUnmodeSince: in.CopySourceIfUnmodifiedSince,
		})
		if err != nil {
			return out, err
		}
		defer source.Close()
		offset, length, err := backend.ParseCopySourceRange(source.st.Size, *in.CopySourceRange)
		if err != nil {
			return out, err
		}
		part, err := r.putPart(*in.Key, *in.UploadId, *in.PartNumber, func(u *upload, part *object) error {
			return part.copyFrom(source, offset, min(length, source.st.Size-offset), u.Checksum.Algorithm)
		})
		if err != nil {
			return out, err
		}
		out.ETag, out.LastModified = &part.ETag, part.modified()
		return withChecksum(out, part.Checksum), nil
	})
}

func (r *request) openSource(header string, conditions backend.PreConditions) (*object, error) {
	name, key, version, err := backend.ParseCopySource(header)
	if err := cmp.Or(err, checkVersion(&version)); err != nil {
		return nil, err
	}
	bucket, err := r.openBucket(name, unix.O_PATH)
	if err != nil {
		return nil, err
	}
	defer bucket.Close()
	if owner := r.header("X-Amz-Source-Expected-Bucket-Owner"); owner != "" {
		if st, err := bucket.stat(""); err != nil || r.owner(st.Uid).ID != owner {
			return nil, cmp.Or[error](err, errDenied)
		}
	}
	o, err := r.openObject(bucket, key)
	if err == nil && o.unverified != "" { // the copy would lack its checksum and some metadata for good
		o.Close()
		o, err = r.openHashed(bucket, key, maxPutBytes)
	}
	if err != nil {
		return nil, err
	}
	if err := o.evaluate(conditions); err != nil {
		if o.Close(); errors.Is(err, errHashing) {
			return nil, err
		}
		return nil, errCondition
	}
	return o, nil
}

// copyUnread fills a new file with all of another, and gives it the same ETag, checksum and parts.
func (o *object) copyUnread(source *object) (err error) {
	o.ETag, o.Checksum = source.ETag, source.Checksum
	if ends := source.upload().Parts; len(ends) > 0 {
		if o.Upload, err = backend.MarshalMpUploadMetadata(backend.MpUploadMetadata{Parts: ends}, false); err != nil {
			return err
		}
	}
	return o.appendObject(source, 0, source.st.Size)
}

// copyFrom fills a new file with a range of another. It reads the range only if its sums are not known.
func (o *object) copyFrom(source *object, offset, length int64, algorithm types.ChecksumAlgorithm) error {
	o.ETag, o.Checksum = source.ETag, source.Checksum
	isMD5 := !strings.Contains(source.ETag, "-")
	if length != source.st.Size || length > maxPutBytes || !isMD5 || algorithm != o.Checksum.Algorithm {
		b := body{source.section(offset, length), length, true, checksum{Algorithm: algorithm}}
		if err := b.copyTo(io.Discard, &o.record); err != nil {
			return err
		}
	}
	return o.appendObject(source, offset, length)
}

// appendObject appends a range of an object, unless that has been edited since it was opened.
func (o *object) appendObject(source *object, offset, length int64) error {
	err := o.appendRange(source.file, offset, length)
	if err == nil && length > 0 && !source.unchanged(source.Stamp) {
		return errSourceChanged
	}
	return err
}

// appendRange shares the source's blocks where the filesystem can.
func (o *object) appendRange(source file, offset, length int64) error {
	return o.grow(length, func(done int64) (int, error) {
		n, err := unix.CopyFileRange(source.fd(), new(offset+done), o.fd(), nil, int(length-done), 0)
		if err == nil && n == 0 {
			err = errSourceChanged
		}
		return n, err
	})
}
