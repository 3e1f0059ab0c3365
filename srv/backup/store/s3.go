package store

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
)

const parallelRemoves = 8

// A bucket is a store below a prefix of an S3 bucket.
type bucket struct {
	client    atomic.Pointer[minio.Client]
	useRegion func(string) error // replaces the client
	replies   replyWatcher

	name   string
	prefix string // empty, or with a slash at its end

	outageTimeout time.Duration
}

func openS3(location string, getenv func(string) string) (Store, error) {
	name, prefix, _ := strings.Cut(location, "/")
	if strings.Contains(name, "@") || strings.Contains(name, ":") { // not quoted, since it may hold a password
		return nil, dc.Errorf(dc.Invalid, "", "", "s3://BUCKET/PREFIX takes neither a server nor credentials: "+
			"set AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return nil, dc.Errorf(dc.Invalid, "", "s3://"+location, "%w", err)
	}
	b := &bucket{name: name, outageTimeout: outageTimeout}
	for part := range strings.SplitSeq(prefix, "/") {
		if part == "." || part == ".." {
			return nil, dc.Errorf(dc.Invalid, "", "s3://"+location, "a prefix cannot contain %q", part)
		} else if part != "" {
			b.prefix += part + "/"
		}
	}
	if err := b.configure(getenv); err != nil {
		return nil, dc.Errorf(dc.Invalid, "", b.String(), "%w", err)
	}
	return b, nil
}

func (b *bucket) String() string { return strings.TrimSuffix("s3://"+b.name+"/"+b.prefix, "/") }

// Put sends one plain request with Content-MD5, which all servers understand. Not all understand chunked signatures.
func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	return b.persist(ctx, func() error {
		_, err := b.client.Load().PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)),
			minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
		return b.explain(ctx, "write", name, err)
	})
}

func (b *bucket) ReadAt(ctx context.Context, name string, p []byte, offset int64) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	var opts minio.GetObjectOptions
	if err := opts.SetRange(offset, offset+int64(len(p))-1); err != nil {
		return 0, b.explain(ctx, "read", name, err)
	}
	err = b.persist(ctx, func() error {
		body, info, _, err := minio.Core{Client: b.client.Load()}.GetObject(ctx, b.name, b.prefix+name, opts)
		if n = 0; minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
			return nil
		} else if err != nil {
			return b.explain(ctx, "read", name, err)
		}
		defer body.Close()
		want := len(p)
		if info.Size >= 0 && info.Size < int64(want) {
			want = int(info.Size)
		}
		n, err = io.ReadFull(body, p[:want])
		return b.explain(ctx, "read", name, err)
	})
	return n, err
}

func (b *bucket) List(ctx context.Context, fn func(name string, sizeBytes int64) error) error {
	return b.list(ctx, "", func(name string, info minio.ObjectInfo) error {
		if leasePattern.MatchString(name) {
			return nil
		}
		return fn(name, info.Size)
	})
}

// list calls fn for the objects whose names begin with prefix. It leaves out the markers of empty folders.
func (b *bucket) list(ctx context.Context, prefix string, fn func(name string, info minio.ObjectInfo) error) error {
	opts := minio.ListObjectsOptions{Prefix: b.prefix + prefix, Recursive: true}
	return b.persist(ctx, func() error {
		for info := range b.client.Load().ListObjectsIter(ctx, b.name, opts) {
			if info.Err != nil {
				return b.explain(ctx, "list", prefix, info.Err)
			}
			if opts.StartAfter = info.Key; strings.HasSuffix(info.Key, "/") {
				continue
			}
			if err := fn(strings.TrimPrefix(info.Key, b.prefix), info); err != nil {
				return err
			}
		}
		return ctx.Err() // a cancelled listing just ends
	})
}

func (b *bucket) Remove(ctx context.Context, names ...string) error {
	g, removing := errgroup.WithContext(ctx)
	g.SetLimit(parallelRemoves)
	for _, name := range names {
		g.Go(func() error {
			return b.persist(removing, func() error {
				err := b.client.Load().RemoveObject(removing, b.name, b.prefix+name, minio.RemoveObjectOptions{})
				if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
					return nil
				}
				return b.explain(removing, "remove", name, err)
			})
		})
	}
	return g.Wait()
}

// explain gives an error of the client a kind, and says what to check.
func (b *bucket) explain(ctx context.Context, op, name string, err error) error {
	if err == nil {
		return nil
	} else if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	explained := b.describe(op, name, err)
	if dc.KindOf(explained) == dc.Unavailable && mayPass(err) {
		return outage{explained}
	}
	return explained
}

func (b *bucket) describe(op, name string, err error) error {
	path, server := b.String()+"/"+name, b.client.Load().EndpointURL().Host
	answer, answered := errors.AsType[minio.ErrorResponse](err)
	switch {
	case !answered:
		return dc.Errorf(dc.Unavailable, op, path, "%w; check AWS_ENDPOINT_URL and the network", err)
	case answer.Code == minio.NoSuchBucket:
		return dc.Errorf(dc.Invalid, "", b.String(), "%s has no bucket %q; create it first", server, b.name)
	case answer.Code == minio.NoSuchKey:
		return dc.Errorf(dc.NotFound, "", path, "is missing")
	case answer.StatusCode == http.StatusInsufficientStorage || strings.Contains(answer.Code, "Quota"):
		return dc.Errorf(dc.NoSpace, op, path, "%s answers %s: %w (add space or raise the quota; even a prune needs "+
			"room for its lock)", server, answer.Code, err)
	case answer.StatusCode == http.StatusForbidden || answer.StatusCode == http.StatusUnauthorized:
		return dc.Errorf(dc.Denied, op, path,
			"%s answers %s: %w (check the access key and its permissions, AWS_ENDPOINT_URL and AWS_REGION)",
			server, answer.Code, err)
	case answer.Region != "" && answer.StatusCode <= http.StatusBadRequest:
		return dc.Errorf(dc.Unavailable, op, path, "%s answers %s: %w (the bucket is in the region %s)",
			server, answer.Code, err, answer.Region)
	}
	return dc.Errorf(dc.Unavailable, op, path, "%s answers %s: %w", server, answer.Code, err)
}
