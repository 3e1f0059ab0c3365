package gateway

import (
	"errors"
	"net/http"
	"time"

	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"
)

var (
	errDenied       = s3err.GetAPIError(s3err.ErrAccessDenied)
	errNoSuchKey    = s3err.GetAPIError(s3err.ErrNoSuchKey)
	errNoSuchUpload = s3err.GetAPIError(s3err.ErrNoSuchUpload)
	errCondition    = s3err.GetAPIError(s3err.ErrPreconditionFailed)
	errNoLocks      = s3err.GetAPIError(s3err.ErrMissingObjectLockConfiguration)
	errNoGrants     = notImplemented("ACLs are not supported. " +
		"Use chmod, setfacl or /dc/auth/policy, and a bucket policy for public reads.")
	errBadKey = apiError(http.StatusBadRequest, "InvalidArgument",
		`A key is a path. No part of it may be empty, ".", ".." or ".dc", or begin with ".dc-s3.".`)
	errSymlink = apiError(http.StatusForbidden, "AccessDenied",
		"The key leads through a symbolic link, and those are not followed.")
	errQuota = apiError(http.StatusForbidden, "QuotaExceeded",
		"The quota of the bucket, or of a directory above or in it, is used up. Delete objects, or raise it.")
	errHashing = apiError(http.StatusServiceUnavailable, "SlowDown",
		"The ETag of a file that was written through the mount is still being computed. Try again.")
	errUnavailable = apiError(http.StatusServiceUnavailable, "ServiceUnavailable",
		"This node cannot use /dc/data at the moment. Try again.")
)

func apiError(status int, code, text string) s3err.APIError {
	return s3err.APIError{Code: code, Description: text, HTTPStatusCode: status}
}

func notImplemented(text string) s3err.APIError {
	return apiError(http.StatusNotImplemented, "NotImplemented", text)
}

// absent tells whether an open failed because the path leads to no file that could be an object.
func absent(err error) bool {
	errno, _ := errors.AsType[unix.Errno](err)
	return errno == unix.ENOENT || errno == unix.ENOTDIR || errno == unix.ELOOP || errno == unix.ENXIO
}

// translate gives the S3 error for an error of the mount. Any that is not the client's fault asks for a retry.
func (r *request) translate(err error) error {
	if known, ok := errors.AsType[s3err.S3Error](err); ok || err == nil {
		return known
	}
	if errors.Is(err, auth.ErrNoSuchUser) {
		return errDenied
	}
	switch errno, _ := errors.AsType[unix.Errno](err); errno {
	case unix.EACCES, unix.EPERM, unix.EROFS:
		return errDenied
	case unix.ELOOP:
		return errSymlink
	case unix.EDQUOT:
		return errQuota
	case unix.ENOSPC:
		return s3err.GetAPIError(s3err.ErrNoSpaceLeftOnDevice)
	case unix.ENAMETOOLONG:
		return s3err.GetAPIError(s3err.ErrKeyTooLong)
	case unix.E2BIG:
		return s3err.GetAPIError(s3err.ErrMetadataTooLarge)
	case unix.ENOTDIR:
		return s3err.GetAPIError(s3err.ErrObjectParentIsFile)
	case unix.EISDIR:
		return s3err.GetAPIError(s3err.ErrExistingObjectIsDirectory)
	}
	if now := time.Now().Unix(); r.isPublic && r.store.publicFailure.Swap(now) == now {
		return errUnavailable // strangers get one line a second
	}
	r.store.log.Warn("request failed", "method", r.http.Method(), "path", r.http.Path(), "err", err)
	return errUnavailable
}
