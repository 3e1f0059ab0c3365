package gateway

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
)

const (
	tagsXattr = "user.dc.s3.tags"
	corsXattr = "user.dc.s3.cors"
)

func (s *store) GetBucketTagging(ctx context.Context, bucket string) (map[string]string, error) {
	return answer(ctx, s, bucket, func(r *request) (map[string]string, error) {
		tags, err := loadJSON[map[string]string](r.bucket, tagsXattr)
		if err == nil && tags == nil {
			err = s3err.GetAPIError(s3err.ErrBucketTaggingNotFound)
		}
		return tags, err
	})
}

func (s *store) PutBucketTagging(ctx context.Context, bucket string, tags map[string]string) error {
	text, _ := json.Marshal(tags) // strings cannot fail
	return s.setOnBucket(ctx, bucket, tagsXattr, text)
}

func (s *store) DeleteBucketTagging(ctx context.Context, bucket string) error {
	return s.setOnBucket(ctx, bucket, tagsXattr, nil)
}

// GetBucketCors reads as the server when versitygw needs the rules to answer a browser, before any signature.
func (s *store) GetBucketCors(ctx context.Context, bucket string) (rules []byte, err error) {
	read := func(r *request) (err error) {
		if rules, err = r.bucket.xattr(corsXattr); err == nil && rules == nil {
			err = s3err.GetAPIError(s3err.ErrNoSuchCORSConfiguration)
		}
		return err
	}
	if http := ctx.(*fasthttp.RequestCtx); http.IsGet() && http.QueryArgs().Has("cors") {
		err = s.serve(ctx, bucket, read)
	} else {
		r := &request{store: s, http: http, user: s.unaudited(s.self), bucketName: bucket}
		err = r.translate(r.run(read))
	}
	return rules, err
}

func (s *store) PutBucketCors(ctx context.Context, bucket string, rules []byte) error {
	return s.setOnBucket(ctx, bucket, corsXattr, rules)
}

func (s *store) DeleteBucketCors(ctx context.Context, bucket string) error {
	return s.setOnBucket(ctx, bucket, corsXattr, nil)
}

func (s *store) setOnBucket(ctx context.Context, bucket, name string, value []byte) error {
	return s.serve(ctx, bucket, func(r *request) error {
		return cmp.Or(r.bucket.setXattr(name, value), r.syncDir(r.bucket))
	})
}

// GetBucketAcl names the owner. versitygw calls it for every request, but one for an object seldom needs the answer.
// This is also the only call between its check of the signature and its reading of the headers.
func (s *store) GetBucketAcl(ctx context.Context, in *s3.GetBucketAclInput) ([]byte, error) {
	http := ctx.(*fasthttp.RequestCtx)
	if http.UserValue(string(utils.ContextKeyAccount)) != nil {
		adoptQueryOptions(&http.Request)
	}
	if signerOf(http) != "" && operationOf(http).name == "PutBucketPolicy" {
		setPolicyAside(http, *in.Bucket)
	}
	if signerOf(http) != "" && operationOf(http).selectors == "publicAccessBlock" {
		http.SetUserValue(accessBlockKey{}, *in.Bucket)
	}
	if operationOf(http).target == onObject && http.Request.Header.Peek("X-Amz-Expected-Bucket-Owner") == nil {
		return nil, nil
	}
	return answer(ctx, s, *in.Bucket, func(r *request) ([]byte, error) {
		st, err := r.bucket.stat("")
		if err != nil {
			return nil, err
		}
		owner := r.owner(st.Uid).ID
		return json.Marshal(auth.ACL{Owner: owner, Grantees: []auth.Grantee{
			{Access: owner, Permission: auth.PermissionFullControl, Type: types.TypeCanonicalUser},
		}})
	})
}

// checkPrivate refuses an ACL that names anybody beside the owner.
func checkPrivate(text []byte) error {
	acl, err := auth.ParseACL(text)
	if len(acl.Grantees) > 1 {
		return errNoGrants
	}
	return err
}

// The remaining calls describe what every bucket is like: it has no ACLs, versions or object locks.

func (*store) GetBucketOwnershipControls(context.Context, string) (types.ObjectOwnership, error) {
	return types.ObjectOwnershipBucketOwnerEnforced, nil
}

func (*store) GetBucketVersioning(context.Context, string) (s3response.GetBucketVersioningOutput, error) {
	return s3response.GetBucketVersioningOutput{}, nil
}

func (*store) GetObjectLockConfiguration(context.Context, string) ([]byte, error) {
	return nil, s3err.GetAPIError(s3err.ErrObjectLockConfigurationNotFound)
}

func (*store) PutObjectLockConfiguration(context.Context, string, []byte) error {
	return s3err.GetAPIError(s3err.ErrObjectLockConfigurationNotAllowed)
}

func (*store) PutObjectRetention(context.Context, string, string, string, []byte) error {
	return errNoLocks
}

func (*store) PutObjectLegalHold(context.Context, string, string, string, bool) error {
	return errNoLocks
}

func (*store) GetObjectRetention(context.Context, string, string, string) ([]byte, error) {
	return nil, errNoLocks
}

func (*store) GetObjectLegalHold(context.Context, string, string, string) (*bool, error) {
	return nil, errNoLocks
}
