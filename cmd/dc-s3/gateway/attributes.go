package gateway

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3response"
)

type partsCountKey struct{}

func (s *store) GetObjectAttributes(
	ctx context.Context, in *s3.GetObjectAttributesInput,
) (s3response.GetObjectAttributesResponse, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.GetObjectAttributesResponse, _ error) {
		marker, err := strconv.ParseUint(cmp.Or(*in.PartNumberMarker, "0"), 10, 30)
		if err != nil || in.MaxParts == nil {
			return out, apiError(http.StatusBadRequest, "InvalidArgument", "The marker or limit of parts is invalid.")
		}
		o, err := r.openObject(r.bucket, *in.Key)
		if err != nil {
			return out, err
		}
		defer o.Close()
		out.ETag, out.ObjectSize = backend.TrimEtag(&o.ETag), &o.st.Size
		out.LastModified, out.StorageClass = new(o.modified()), types.StorageClassStandard
		if o.Checksum.Algorithm != "" {
			out.Checksum = new(withChecksum(types.Checksum{ChecksumType: o.Checksum.Type}, o.Checksum))
		}
		if ends := o.upload().Parts; len(ends) > 0 {
			out.ObjectParts = o.listParts(ends, int(marker), int(*in.MaxParts))
			r.http.SetUserValue(partsCountKey{}, len(ends))
		}
		return out, cmp.Or(checkVersion(in.VersionId), o.evaluate(backend.PreConditions{
			IfMatch:       backend.GetPtrFromString(r.header("If-Match")),
			IfNoneMatch:   backend.GetPtrFromString(r.header("If-None-Match")),
			IfModSince:    utils.ParsePreconditionDateHeader(r.header("If-Modified-Since")),
			IfUnmodeSince: utils.ParsePreconditionDateHeader(r.header("If-Unmodified-Since")),
		}))
	})
}

func (o *object) listParts(ends []int64, marker, limit int) *s3response.ObjectParts {
	last := min(marker+limit, len(ends))
	out := &s3response.ObjectParts{
		PartNumberMarker: marker, NextPartNumberMarker: last, MaxParts: limit, IsTruncated: last < len(ends),
	}
	bounds := append([]int64{0}, ends...)
	for n := int32(marker + 1); int(n) <= last; n++ {
		part := types.ObjectPart{PartNumber: new(n), Size: new(bounds[n] - bounds[n-1])}
		out.Parts = append(out.Parts, withChecksum(part, o.Checksum.ofPart(n)))
	}
	return out
}

// addPartsCount adds a field for which versitygw's reply has no place.
func addPartsCount(c *fasthttp.RequestCtx) {
	if count, ok := c.UserValue(partsCountKey{}).(int); ok {
		const start = "<ObjectParts>"
		counted := fmt.Appendf(nil, "%s<PartsCount>%d</PartsCount>", start, count)
		c.Response.SetBody(bytes.Replace(c.Response.Body(), []byte(start), counted, 1))
	}
}
