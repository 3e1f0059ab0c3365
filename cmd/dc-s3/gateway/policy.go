package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// This file sets, shows and removes bucket policies. public.go obeys them.

var (
	errNoPolicy = s3err.GetAPIError(s3err.ErrNoSuchBucketPolicy)
	errNotOwner = apiError(http.StatusForbidden, "AccessDenied", "Only the owner of a bucket can manage its policy.")
	errRootOwns = apiError(http.StatusForbidden, "AccessDenied",
		"A bucket of root cannot be public, since root may read every file. Add a user (mkdir /dc/auth/users/USER), "+
			"give it the bucket (chown -R UID /dc/data/s3/BUCKET, with the uid in the user's status), "+
			"and send the policy with its key (dcctl s3 key USER).")
	errForbidden = apiError(http.StatusForbidden, "AccessDenied",
		"An administrator has forbidden public access in this cluster.")
	errNotFinal = notImplemented("Bucket policies need `dcctl upgrade finalize`.")
)

// standIn is the only policy that versitygw gets to validate or to evaluate. It lets reads pass on to the store.
func standIn(bucket string) []byte {
	return fmt.Appendf(nil, `{"Statement":[{"Effect":"Allow","Principal":"*","Action":[%q,%q,%q],"Resource":[%q,%q]}]}`,
		getObject, listBucket, getLocation, arnPrefix+bucket, arnPrefix+bucket+"/*")
}

type sentPolicyKey struct{}

// setPolicyAside keeps the body of a PutBucketPolicy from versitygw. It must follow the checks of signature and sums.
func setPolicyAside(c *fasthttp.RequestCtx, bucket string) {
	c.SetUserValue(sentPolicyKey{}, bytes.Clone(c.Request.Body()))
	c.Request.SetBody(standIn(bucket))
}

func (s *store) PutBucketPolicy(ctx context.Context, bucket string, _ []byte) error {
	text, _ := ctx.Value(sentPolicyKey{}).([]byte)
	return s.serve(ctx, bucket, func(r *request) error {
		p, err := r.newPublication(text)
		if err == nil {
			err = r.storePolicy(p)
		}
		r.auditOutcome(strings.TrimSpace("put-bucket-policy "+p.Grants), err)
		return err
	})
}

func (r *request) newPublication(text []byte) (p s3state.Publication, _ error) {
	st, err := r.bucket.stat("")
	switch {
	case err != nil:
		return p, err
	case st.Uid == 0: // also for a user who writes in a directory that root has made
		return p, errRootOwns
	case int(st.Uid) != r.user.UID:
		return p, errNotOwner
	}
	g, err := parsePolicy(text, r.bucketName)
	return s3state.Publication{
		Bucket: r.bucketName, Inode: st.Ino, User: r.user.Name, UID: r.user.UID, UserID: r.user.ID,
		Set: time.Now().UTC(), Grants: g.String(), Policy: string(text),
	}, err
}

// storePolicy begins with a line of the audit, so that a crash cannot leave a bucket public without one.
func (r *request) storePolicy(p s3state.Publication) error {
	if forbidden, err := r.publicForbidden(); forbidden {
		return cmp.Or[error](err, errForbidden)
	}
	if err := r.audit("put-bucket-policy "+p.Grants, "started"); errors.Is(err, errors.ErrUnsupported) {
		return errNotFinal
	} else if err != nil {
		return fmt.Errorf("audit: %v", err) // the errno must not be taken for the bucket's
	}
	// This is done as the user, who thus needs the right to write the bucket.
	if err := cmp.Or(r.bucket.setXattr(s3state.PolicyXattr, []byte("1")), r.syncDir(r.bucket)); err != nil {
		return err
	}
	return r.asServer(func() error {
		if err := r.store.state.UnpublishFormerNames(p.Bucket, p.Inode); err != nil {
			return err
		}
		return r.store.state.Publish(p)
	})
}

// GetBucketPolicy is also versitygw's question whether to admit a request without a signature.
func (s *store) GetBucketPolicy(ctx context.Context, bucket string) ([]byte, error) {
	c := ctx.(*fasthttp.RequestCtx)
	asked := operationOf(c).name
	if signerOf(c) == "" && actionOf(c) != "" && c.Request.Header.ContentLength() <= 0 { // it would buffer a body
		return standIn(bucket), nil
	} else if signerOf(c) == "" || !listed("GetBucketPolicy GetBucketPolicyStatus", asked) {
		return nil, errNoPolicy
	}
	return answer(ctx, s, bucket, func(r *request) ([]byte, error) {
		p, owner, err := r.publication()
		switch {
		case err != nil:
			return nil, err
		case r.user.UID != p.UID && r.user.UID != 0:
			return nil, errNotOwner
		case asked == "GetBucketPolicy":
			return []byte(p.Policy), r.checkMark()
		}
		if forbidden, err := r.publicForbidden(); forbidden || owner.Disabled {
			return []byte(`{"Statement":[]}`), cmp.Or(err, r.checkMark())
		}
		return standIn(bucket), r.checkMark()
	})
}

// DeleteBucketPolicy needs no right to write, since nothing should keep an owner from closing a bucket.
func (s *store) DeleteBucketPolicy(ctx context.Context, bucket string) error {
	return s.serve(ctx, bucket, func(r *request) error {
		st, err := r.bucket.stat("")
		if err != nil {
			return err
		} else if int(st.Uid) != r.user.UID && r.user.UID != 0 {
			r.auditOutcome("delete-bucket-policy", errNotOwner)
			return errNotOwner
		}
		err = r.asServer(func() error {
			return cmp.Or(s.state.UnpublishFormerNames(bucket, st.Ino), s.state.Unpublish(bucket, st.Ino))
		})
		if errors.Is(err, fs.ErrNotExist) { // if that is because nothing is mounted, the sync fails
			return r.syncDir(r.bucket)
		}
		r.auditOutcome("delete-bucket-policy", err)
		return err
	})
}

func (r *request) audit(act, result string) error {
	act = fmt.Sprintf("user=%s key=%s %s", r.user.Name, signerOf(r.http), act)
	return r.asServer(func() error { return r.store.state.Audit(act, r.bucketName, result) })
}

func (r *request) auditOutcome(act string, err error) {
	result := "ok"
	if refusal, ok := errors.AsType[s3err.APIError](err); ok {
		result = "refused: " + refusal.Description
	} else if err != nil {
		result = "failed: " + err.Error()
	}
	result = strings.Join(strings.FieldsFunc(result, unicode.IsControl), " ")
	if err := r.audit(act, result); err != nil {
		r.store.log.Warn("cannot audit", "user", r.user.Name, "bucket", r.bucketName, "act", act, "result", result,
			"err", err)
	}
}

// sweepPolicies removes the policies of buckets that were removed or renamed through the mount.
func (s *store) sweepPolicies() error {
	defer lockThread()()
	// Unlike a path, a descriptor cannot show a bucket as missing because nothing is mounted.
	buckets, err := openPath(s.state.Mount+"/"+s3state.Buckets, unix.O_PATH)
	if err != nil {
		return err
	}
	defer buckets.Close()
	all, err := s.state.Published()
	for _, p := range all {
		if st, err := buckets.stat(p.Bucket); err != unix.ENOENT && (err != nil || st.Ino == p.Inode) {
			continue
		}
		if s.state.Unpublish(p.Bucket, p.Inode) == nil { // or else another node, or the next sweep, removes it
			err = cmp.Or(err, s.state.Audit("remove the policy of a former bucket", p.Bucket, "ok"))
		}
	}
	return err
}
