package gateway

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

// badLabel matches names that versitygw accepts, but DNS and many clients do not.
var badLabel = regexp.MustCompile(`\.[.-]|-\.`)

// owner describes a uid. Only the caller's name is known.
func (r *request) owner(uid uint32) s3response.Owner {
	id := strconv.Itoa(int(uid))
	if int(uid) == r.user.UID {
		return s3response.Owner{ID: id, DisplayName: r.user.Name}
	}
	return s3response.Owner{ID: id, DisplayName: id}
}

// ListBuckets lists the buckets whose modes let the user enter them.
func (s *store) ListBuckets(
	ctx context.Context, in s3response.ListBucketsInput,
) (s3response.ListAllMyBucketsResult, error) {
	return answer(ctx, s, "", func(r *request) (out s3response.ListAllMyBucketsResult, _ error) {
		out.Owner.ID, out.Owner.DisplayName, out.Prefix = strconv.Itoa(r.user.UID), r.user.Name, in.Prefix
		wanted := string(r.http.QueryArgs().Peek("bucket-region"))
		if wanted != "" && wanted != r.http.UserValue(string(utils.ContextKeyRegion)) {
			return out, nil
		}
		root, err := r.data.open(bucketsDir, unix.O_DIRECTORY)
		if err != nil {
			return out, err
		}
		defer root.Close()
		entries, err := os.ReadDir(root.procPath())
		for _, e := range entries {
			name, listed := e.Name(), out.Buckets.Bucket
			if !e.IsDir() || !utils.IsValidBucketName(name) ||
				!strings.HasPrefix(name, in.Prefix) || name <= in.ContinuationToken {
				continue
			}
			st, err := root.stat(name + "/.")
			if absent(err) || err == unix.EACCES {
				continue
			} else if err != nil {
				return out, err
			}
			if len(listed) > 0 && len(listed) == int(in.MaxBuckets) {
				out.ContinuationToken = listed[len(listed)-1].Name
				break
			}
			// Reading does not change an atime, so it is that of the creation.
			entry := s3response.ListAllMyBucketsEntry{Name: name, CreationDate: time.Unix(st.Atim.Unix())}
			out.Buckets.Bucket = append(listed, entry)
		}
		return out, err
	})
}

func (s *store) HeadBucket(ctx context.Context, in *s3.HeadBucketInput) (*s3.HeadBucketOutput, error) {
	return &s3.HeadBucketOutput{}, s.serve(ctx, *in.Bucket, func(r *request) error {
		_, err := r.bucket.stat(".")
		return cmp.Or(r.checkGranted(""), err)
	})
}

// CreateBucket makes a directory that only its owner can enter, since a new bucket of S3 is private.
func (s *store) CreateBucket(ctx context.Context, in *s3.CreateBucketInput, acl []byte) error {
	if badLabel.MatchString(*in.Bucket) {
		return s3err.GetBucketErr(s3err.ErrInvalidBucketName, *in.Bucket)
	}
	if *in.ObjectLockEnabledForBucket {
		return notImplemented("Object locks are not supported.")
	}
	tags, err := backend.ParseCreateBucketTags(in.CreateBucketConfiguration.Tags)
	if err := cmp.Or(err, checkPrivate(acl)); err != nil {
		return err
	}
	err = s.serve(ctx, "", func(r *request) error {
		var config struct{ Location, Bucket *struct{} } // versitygw does not pass them on
		if xml.Unmarshal(r.http.Request.Body(), &config) == nil && (config.Location != nil || config.Bucket != nil) {
			return notImplemented("Directory buckets are not supported.")
		}
		root, err := r.data.open(bucketsDir, unix.O_PATH|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		defer root.Close()
		if err := unix.Mkdirat(root.fd(), *in.Bucket, 0o700); err != unix.EEXIST {
			return cmp.Or(err, r.syncDir(root))
		}
		if st, err := root.stat(*in.Bucket); err == nil && isDir(st) && int(st.Uid) == r.user.UID {
			return r.syncDir(root) // as in Amazon's us-east-1, so that a retry succeeds
		}
		return s3err.GetBucketErr(s3err.ErrBucketAlreadyExists, *in.Bucket)
	})
	if err != nil || tags == nil {
		return err
	}
	return s.PutBucketTagging(ctx, *in.Bucket, tags)
}

// DeleteBucket also removes empty directories and unfinished uploads, which are not objects.
func (s *store) DeleteBucket(ctx context.Context, bucket string) error {
	return s.serve(ctx, bucket, func(r *request) error {
		root, err := r.data.open(bucketsDir, unix.O_PATH|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		defer root.Close()
		st, err := r.bucket.stat("")
		if err != nil {
			return err
		}
		// The first attempt shows that the user may remove it, before anything in it is touched.
		if err = unix.Unlinkat(root.fd(), bucket, unix.AT_REMOVEDIR); err == unix.ENOTEMPTY {
			if err = removeEmpty(root, bucket, true); err == nil {
				err = removeEmpty(root, bucket, false)
			}
		}
		if errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EBUSY) {
			return s3err.GetBucketErr(s3err.ErrBucketNotEmpty, bucket)
		} else if err != nil {
			return err
		}
		_ = r.asServer(func() error { // see dropIndex
			r.removeOverflow("")
			if r.store.state.Unpublish(bucket, st.Ino) == nil { // or else sweepPolicies removes it
				r.auditOutcome("delete-bucket with its policy", nil)
			}
			return os.RemoveAll(r.indexPath(""))
		})
		return r.syncDir(root)
	})
}

// removeEmpty removes a directory, or fails with ENOTEMPTY at the first object or other file below it.
func removeEmpty(parent file, name string, dryRun bool) error {
	dir, err := parent.open(name, unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()
	if marker, err := dir.xattr(recordXattr); err != nil || marker != nil {
		return cmp.Or[error](err, unix.ENOTEMPTY)
	}
	for {
		entries, err := dir.ReadDir(1)
		switch {
		case err == io.EOF && dryRun:
			return nil
		case err == io.EOF:
			return unix.Unlinkat(parent.fd(), name, unix.AT_REMOVEDIR)
		case err != nil:
		case strings.HasPrefix(entries[0].Name(), hiddenPrefix):
			if !dryRun {
				err = dir.removeHidden(entries[0].Name())
			}
		case entries[0].IsDir():
			err = removeEmpty(dir, entries[0].Name(), dryRun)
		default:
			err = unix.ENOTEMPTY
		}
		if err != nil {
			return err
		}
	}
}
