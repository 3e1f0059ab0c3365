package gateway

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"net/http"
	"net/url"
	"strings"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3response"
)

var (
	errBadToken = apiError(http.StatusBadRequest, "InvalidArgument", "The continuation token is not valid.")
	keyEscapes  = strings.NewReplacer("+", "%20", "%2F", "/")
)

func (s *store) ListObjectsV2(ctx context.Context, in *s3.ListObjectsV2Input) (s3response.ListObjectsV2Result, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.ListObjectsV2Result, _ error) {
		p := page{
			prefix: *in.Prefix, delimiter: *in.Delimiter, last: *in.StartAfter, limit: int(*in.MaxKeys),
			listing: rand.Text(), owners: *in.FetchOwner,
		}
		if *in.ContinuationToken != "" {
			token, err := base64.RawURLEncoding.DecodeString(*in.ContinuationToken)
			if p.listing, p.last, _ = strings.Cut(string(token), " "); err != nil || p.last == "" {
				return out, errBadToken
			}
		}
		err := p.fill(r)
		out = s3response.ListObjectsV2Result{
			Name: in.Bucket, Prefix: r.encode(p.prefix), Delimiter: r.optional(p.delimiter), MaxKeys: in.MaxKeys,
			StartAfter: r.optional(*in.StartAfter), EncodingType: encoding(r.http),
			Contents: p.objects, CommonPrefixes: p.prefixes, KeyCount: new(int32(p.count())), IsTruncated: &p.truncated,
		}
		if r.http.QueryArgs().Has("continuation-token") {
			out.ContinuationToken = in.ContinuationToken
		}
		if p.truncated {
			out.NextContinuationToken = new(base64.RawURLEncoding.EncodeToString([]byte(p.listing + " " + p.last)))
		}
		return out, err
	})
}

func (s *store) ListObjects(ctx context.Context, in *s3.ListObjectsInput) (s3response.ListObjectsResult, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (s3response.ListObjectsResult, error) {
		p := page{prefix: *in.Prefix, delimiter: *in.Delimiter, last: *in.Marker, limit: int(*in.MaxKeys), owners: true}
		err := p.fill(r)
		// The prefix is not encoded, because boto3 decodes that of the other listings but not this one.
		out := s3response.ListObjectsResult{
			Name: in.Bucket, Prefix: in.Prefix, Delimiter: r.optional(p.delimiter), MaxKeys: in.MaxKeys,
			Marker: r.encode(*in.Marker), EncodingType: encoding(r.http),
			Contents: p.objects, CommonPrefixes: p.prefixes, IsTruncated: &p.truncated,
		}
		if p.truncated {
			out.NextMarker = r.encode(p.last)
		}
		return out, err
	})
}

// ListObjectVersions lists each object as its only version, as S3 does for a bucket without versioning.
func (s *store) ListObjectVersions(
	ctx context.Context, in *s3.ListObjectVersionsInput,
) (s3response.ListVersionsResult, error) {
	list, err := s.ListObjects(ctx, &s3.ListObjectsInput{
		Bucket: in.Bucket, Prefix: in.Prefix, Delimiter: in.Delimiter, Marker: in.KeyMarker, MaxKeys: in.MaxKeys,
	})
	out := s3response.ListVersionsResult{
		Name: list.Name, Prefix: encodeKey(ctx.(*fasthttp.RequestCtx), *in.Prefix),
		Delimiter: list.Delimiter, MaxKeys: list.MaxKeys,
		KeyMarker: list.Marker, VersionIdMarker: in.VersionIdMarker, EncodingType: list.EncodingType,
		CommonPrefixes: list.CommonPrefixes, IsTruncated: list.IsTruncated, NextKeyMarker: list.NextMarker,
	}
	if list.NextMarker != nil {
		out.NextVersionIdMarker = new(nullVersion)
	}
	for _, o := range list.Contents {
		out.Versions = append(out.Versions, s3response.ObjectVersion{
			Key: o.Key, ETag: o.ETag, Size: o.Size, LastModified: o.LastModified, Owner: o.Owner,
			VersionId: new(nullVersion), IsLatest: new(true), StorageClass: types.ObjectVersionStorageClassStandard,
		})
	}
	return out, err
}

// encoding is how the client wants keys to be listed. XML cannot hold all characters that a key can.
func encoding(c *fasthttp.RequestCtx) types.EncodingType {
	if string(c.QueryArgs().Peek("encoding-type")) == "url" {
		return types.EncodingTypeUrl
	}
	return ""
}

func encodeKey(c *fasthttp.RequestCtx, key string) *string {
	if encoding(c) != "" {
		key = keyEscapes.Replace(url.QueryEscape(key))
	}
	return &key
}

func (r *request) encode(key string) *string { return encodeKey(r.http, key) }

// optional is encode for a field that is left out when it is empty.
func (r *request) optional(key string) *string {
	if key == "" {
		return nil
	}
	return r.encode(key)
}
