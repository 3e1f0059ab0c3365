package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/google/uuid"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

const uploadXattr = "user.dc.s3.upload"

// An upload is a hidden directory beside the future object, with a file for each part. It thus needs the rights, and
// counts towards the quota, of the object itself.
type upload struct {
	properties
	Key      string   `json:"key"`
	Checksum checksum `json:"checksum,omitzero"`
	// The conditions of its creation hold for its completion, unless that has its own.
	IfMatch     string `json:"if-match,omitempty"`
	IfNoneMatch string `json:"if-none-match,omitempty"`

	id  string
	dir file
}

// indexPath names the file that holds an upload's key, so that listing uploads need not walk the bucket.
func (r *request) indexPath(id string) string {
	return r.store.state.Path(s3state.Uploads, r.bucketName, id)
}

func (s *store) CreateMultipartUpload(
	ctx context.Context, in s3response.CreateMultipartUploadInput,
) (out s3response.InitiateMultipartUploadResult, err error) {
	u := &upload{
		Key: *in.Key, Checksum: checksum{Algorithm: in.ChecksumAlgorithm, Type: in.ChecksumType},
		id: uuid.Must(uuid.NewV7()).String(), // these sort by time
	}
	u.properties, err = properties{
		Type: *in.ContentType, Encoding: *in.ContentEncoding, Disposition: *in.ContentDisposition,
		Language: *in.ContentLanguage, Cache: *in.CacheControl, Expires: *in.Expires, Metadata: in.Metadata,
	}.complete(ctx, *in.Tagging)
	if err != nil {
		return out, err
	}
	out.Bucket, out.Key, out.UploadId = *in.Bucket, u.Key, u.id
	return out, s.serve(ctx, *in.Bucket, func(r *request) error { return r.createUpload(u) })
}

func (r *request) createUpload(u *upload) error {
	path, name, err := splitKey(u.Key)
	if err != nil {
		return err
	} else if name == "" {
		return s3err.GetAPIError(s3err.ErrDirectoryObjectContainsData)
	}
	u.IfMatch, u.IfNoneMatch = r.header("If-Match"), r.header("If-None-Match")
	err = r.inDirectory(path, func(dir file) (err error) {
		if err = unix.Mkdirat(dir.fd(), hiddenPrefix+u.id, 0o700); err == nil {
			u.dir, err = dir.open(hiddenPrefix+u.id, unix.O_DIRECTORY)
		}
		return err
	})
	if err != nil {
		r.pruneMade()
		return err
	}
	defer u.dir.Close()
	err = cmp.Or(storeJSON(u.dir, uploadXattr, u), r.asServer(func() error {
		index := r.indexPath(u.id)
		_ = os.Mkdir(filepath.Dir(index), 0o700) // it exists, or the next call fails too
		return os.Symlink(u.Key, index)
	}), u.dir.Sync())
	if err != nil {
		_ = r.removeUpload(u)
	}
	return err
}

func (r *request) openUpload(key, id string) (*upload, error) {
	path, _, err := splitKey(key)
	if parsed, _ := uuid.Parse(id); err != nil || parsed.String() != id {
		return nil, errNoSuchUpload
	}
	dir, err := r.bucket.open(path+hiddenPrefix+id, unix.O_DIRECTORY)
	if absent(err) {
		return nil, errNoSuchUpload
	} else if err != nil {
		return nil, err
	}
	u, err := loadJSON[upload](dir, uploadXattr)
	if err != nil || u.Key != key {
		dir.Close()
		return nil, cmp.Or[error](err, errNoSuchUpload)
	}
	u.id, u.dir = id, dir
	u.restore()
	return &u, nil
}

func (s *store) UploadPart(ctx context.Context, in *s3.UploadPartInput) (*s3.UploadPartOutput, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (*s3.UploadPartOutput, error) {
		part, err := r.putPart(*in.Key, *in.UploadId, *in.PartNumber, func(u *upload, part *object) error {
			sum, agreed := checksumOf(in, cmp.Or(trailer(in.Body), in.ChecksumAlgorithm)), u.Checksum.Algorithm
			if sum.Algorithm = cmp.Or(sum.Algorithm, agreed); agreed != "" && sum.Algorithm != agreed {
				return s3err.GetChecksumTypeMismatchErr(agreed, sum.Algorithm)
			}
			return body{in.Body, *in.ContentLength, true, sum}.copyTo(part, &part.record)
		})
		if err != nil {
			return nil, err
		}
		return new(withChecksum(s3.UploadPartOutput{ETag: &part.ETag}, part.Checksum)), nil
	})
}

// putPart stores a part whose content and record fill provides. The result is closed.
func (r *request) putPart(key, id string, number int32, fill func(*upload, *object) error) (*object, error) {
	u, err := r.openUpload(key, id)
	if err != nil {
		return nil, err
	}
	defer u.dir.Close()
	if err := r.checkRepeated(u); err != nil {
		return nil, err
	}
	part, err := r.newObject(u.dir)
	if err != nil {
		return nil, err
	}
	defer part.discard()
	part.replaces = func() int64 { return r.sizeOf(key) }
	part.refuge = func() (file, error) { return r.makeOverflow(u, part.limit) }
	if err := fill(u, part); err != nil {
		return nil, err
	}
	if name := strconv.Itoa(int(number)); part.outside {
		err = r.storeInOverflow(u, part, name)
	} else {
		err = part.storeAsPart(u.dir, name)
	}
	if absent(err) {
		return nil, errNoSuchUpload
	}
	return part, err
}

func (o *object) storeAsPart(dir file, name string) error {
	if err := o.seal(); err != nil {
		return err
	}
	err := o.link(dir, name)
	if err == unix.EEXIST {
		err = o.renameOver(dir, hiddenPrefix+uuid.NewString(), name, func() error { return nil })
	}
	return cmp.Or(err, o.Sync())
}

// CompleteMultipartUpload keeps the parts until the object is durable, so it can be repeated after any failure.
// Only if a quota has no room for both are they removed just before the object gets its name.
func (s *store) CompleteMultipartUpload(
	ctx context.Context, in *s3.CompleteMultipartUploadInput,
) (out s3response.CompleteMultipartUploadResult, version string, _ error) {
	o, err := answer(ctx, s, *in.Bucket, func(r *request) (*object, error) {
		r.reportProgress(time.Now())
		var o *object
		u, err := r.openUpload(*in.Key, *in.UploadId)
		if err == nil {
			defer u.dir.Close()
			o, err = r.completeOnce(u, in)
		}
		if err != nil {
			if o = r.completedBefore(*in.Key, *in.UploadId); o == nil {
				return nil, err
			}
		}
		if u != nil {
			_ = r.removeUpload(u) // otherwise it stays listed, and can be aborted
		}
		return o, nil
	})
	if err != nil {
		return out, "", err
	}
	out.Bucket, out.Key, out.ETag = in.Bucket, in.Key, &o.ETag
	if o.Checksum.Type != "" {
		out.ChecksumType = &o.Checksum.Type
	}
	return withChecksum(out, o.Checksum), "", nil
}

// completeOnce lets a retry wait for the request that is still joining the parts, on any node. The lock on the first
// part only saves work, and is not one of the locks of names.
func (r *request) completeOnce(u *upload, in *s3.CompleteMultipartUploadInput) (*object, error) {
	if number := in.MultipartUpload.Parts[0].PartNumber; number != nil {
		if first, err := r.openPart(u, int(*number)); err == nil {
			defer first.Close()
			if err := first.flock(time.After(joinTimeout)); err != nil {
				return nil, err
			}
		}
	}
	if o := r.completedBefore(u.Key, u.id); o != nil {
		return o, nil
	}
	return r.assemble(u, in)
}

// completedBefore gives the object, closed, if this very upload has made it.
func (r *request) completedBefore(key, id string) *object {
	o, err := r.openStored(r.bucket, key)
	if err != nil {
		return nil
	}
	defer o.Close()
	if id == "" || o.upload().UploadID != id || o.Sync() != nil {
		return nil
	}
	return o
}

func (r *request) assemble(u *upload, in *s3.CompleteMultipartUploadInput) (*object, error) {
	listed, previous := in.MultipartUpload.Parts, int32(0)
	etag, err := backend.ComputeMultipartETagFromPartETags(listed) // it refuses parts without a number or an ETag
	if err := cmp.Or(err, r.checkRepeated(u)); err != nil {
		return nil, err
	}
	for _, p := range listed {
		if *p.PartNumber <= previous {
			return nil, s3err.GetAPIError(s3err.ErrInvalidPartOrder)
		}
		previous = *p.PartNumber
	}
	o, err := r.newObject(u.dir) // in the directory of the parts, it can share their blocks
	if err != nil {
		return nil, err
	}
	defer o.discard()
	o.replaces = func() int64 { return math.MaxInt64 - o.written } // it is no larger than its parts
	o.makeRoom = u.dir.removeParts
	parts, layout, size := make([]*object, len(listed)), backend.MpUploadMetadata{UploadID: u.id}, int64(0)
	for i, p := range listed {
		if parts[i], err = r.appendPart(o, u, p, i == len(listed)-1); err != nil {
			return nil, err
		}
		size += parts[i].st.Size
		layout.Parts = append(layout.Parts, size)
	}
	if in.MpuObjectSize != nil && *in.MpuObjectSize != size {
		return nil, s3err.GetIncorrectMpObjectSizeErr(size, *in.MpuObjectSize)
	}
	if o.Checksum, err = u.Checksum.combine(parts); err != nil {
		return nil, err
	}
	if err := o.checkClaim(checksumOf(in, ""), len(parts)); err != nil {
		return nil, err
	}
	if o.Upload, err = backend.MarshalMpUploadMetadata(layout, false); err != nil {
		return nil, err
	}
	o.ETag, o.properties = etag, u.properties
	when := conditionOf(cmp.Or(r.header("If-Match"), u.IfMatch), cmp.Or(r.header("If-None-Match"), u.IfNoneMatch))
	return o, r.publish(o, u.Key, when)
}

// checkClaim compares the checksum of a completion. If the upload was created without one, that reads the content.
func (o *object) checkClaim(claimed checksum, parts int) error {
	switch known := o.Checksum.Value; {
	case claimed.Value == "", claimed.Value == known, fmt.Sprintf("%s-%d", claimed.Value, parts) == known:
		return nil
	case known != "":
		return s3err.GetChecksumBadDigestErr(claimed.Algorithm)
	}
	content, err := openPath(o.procPath(), unix.O_RDONLY)
	if err != nil {
		return err
	}
	defer content.Close()
	verifier, err := claimed.reader(content)
	if err != nil {
		return err
	}
	o.Checksum = checksum{Algorithm: claimed.Algorithm, Type: types.ChecksumTypeFullObject, Value: claimed.Value}
	_, err = section{Reader: verifier}.WriteTo(io.Discard)
	return err
}

// appendPart checks a part against the client's list, and appends it to o. The result is closed.
func (r *request) appendPart(o *object, u *upload, listed types.CompletedPart, last bool) (*object, error) {
	invalid := s3err.GetInvalidPartErr(u.id, *listed.PartNumber, *listed.ETag)
	part, err := r.openPart(u, int(*listed.PartNumber))
	if errors.Is(err, errNoSuchKey) {
		return nil, invalid
	} else if err != nil {
		return nil, err
	}
	defer part.Close()
	switch sum := checksumOf(&listed, "").Value; {
	case !backend.AreEtagsSame(part.ETag, strings.ToLower(*listed.ETag)), sum != "" && sum != part.Checksum.Value:
		return nil, invalid
	case !last && part.st.Size < backend.MinPartSize:
		return nil, s3err.GetEntityTooSmallErr(part.st.Size, backend.MinPartSize)
	}
	return part, o.appendObject(part, 0, part.st.Size)
}

func (s *store) AbortMultipartUpload(ctx context.Context, in *s3.AbortMultipartUploadInput) error {
	return s.serve(ctx, *in.Bucket, func(r *request) error {
		u, err := r.openUpload(*in.Key, *in.UploadId)
		if err != nil {
			return err
		}
		defer u.dir.Close()
		return r.removeUpload(u)
	})
}

func (r *request) removeUpload(u *upload) error {
	path, _ := parentOf(u.Key)
	parent, err := r.bucket.open(path, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer parent.Close()
	if err := parent.removeHidden(hiddenPrefix + u.id); err != nil {
		return err
	}
	r.dropIndex(u.id)
	r.prune(path)
	return nil
}

// dropIndex ignores a failure, since the next listing drops an entry that has no upload.
func (r *request) dropIndex(id string) {
	_ = r.asServer(func() error {
		r.removeOverflow(id)
		return os.Remove(r.indexPath(id))
	})
}

// removeHidden removes an unfinished object: a file, or a directory of parts.
func (f file) removeHidden(name string) error {
	if dir, err := f.open(name, unix.O_DIRECTORY); err == nil {
		defer dir.Close()
		dir.removeParts() // RemoveAll begins with an rmdir, whose failure would be a line in /dc/.dc/errors
	}
	return os.RemoveAll(f.procPath() + "/" + name) // it follows no symbolic link below the directory
}

// removeParts empties a directory that has just been opened, as far as it can.
func (f file) removeParts() {
	if ctl, err := f.open(".dc/ctl", unix.O_WRONLY); err == nil {
		_, _ = ctl.WriteString("trash off\n") // if it fails, the parts only take space for longer
		ctl.Close()
	}
	parts, _ := f.Readdirnames(0)
	for _, part := range parts {
		_ = unix.Unlinkat(f.fd(), part, 0)
	}
}
