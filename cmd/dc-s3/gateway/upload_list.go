package gateway

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/google/uuid"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3response"
)

func (s *store) ListParts(ctx context.Context, in *s3.ListPartsInput) (s3response.ListPartsResult, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.ListPartsResult, _ error) {
		u, err := r.openUpload(*in.Key, *in.UploadId)
		if err != nil {
			return out, err
		}
		defer u.dir.Close()
		out.Bucket, out.Key, out.UploadID, out.MaxParts = *in.Bucket, u.Key, u.id, int(*in.MaxParts)
		out.ChecksumAlgorithm, out.ChecksumType = u.Checksum.Algorithm, u.Checksum.Type
		out.StorageClass = types.StorageClassStandard
		out.PartNumberMarker, _ = strconv.Atoi(*in.PartNumberMarker) // versitygw has checked it
		names, err := r.partNames(u)
		if err != nil {
			return out, err
		}
		var numbers []int
		for _, name := range names {
			if n, err := strconv.Atoi(name); err == nil && n > out.PartNumberMarker {
				numbers = append(numbers, n)
			}
		}
		numbers = slices.Compact(slices.Sorted(slices.Values(numbers)))
		out.IsTruncated = len(numbers) > out.MaxParts
		for _, n := range numbers[:min(len(numbers), out.MaxParts)] {
			part, err := r.openPart(u, n)
			if err != nil {
				return out, err
			}
			part.Close()
			out.NextPartNumberMarker = n
			out.Parts = append(out.Parts, withChecksum(s3response.Part{
				PartNumber: n, ETag: part.ETag, Size: part.st.Size, LastModified: part.modified(),
			}, part.Checksum))
		}
		return out, nil
	})
}

// ListMultipartUploads lists the uploads that the user can open.
func (s *store) ListMultipartUploads(
	ctx context.Context, in *s3.ListMultipartUploadsInput,
) (s3response.ListMultipartUploadsResult, error) {
	return answer(ctx, s, *in.Bucket, func(r *request) (out s3response.ListMultipartUploadsResult, _ error) {
		out.Bucket, out.Prefix, out.Delimiter = *in.Bucket, *in.Prefix, *in.Delimiter
		out.KeyMarker, out.UploadIDMarker, out.MaxUploads = *in.KeyMarker, *in.UploadIdMarker, int(*in.MaxUploads)
		indexed, err := r.readIndex()
		if err != nil || out.MaxUploads == 0 {
			return out, err
		}
		var found []s3response.Upload
		for _, u := range indexed {
			name, common := rollUp(u.Key, out.Prefix, out.Delimiter)
			after := name > out.KeyMarker ||
				!common && name == out.KeyMarker && out.UploadIDMarker != "" && u.UploadID > out.UploadIDMarker
			if !after || !strings.HasPrefix(u.Key, out.Prefix) {
				continue
			}
			switch err := r.describeUpload(&u); {
			case err == nil:
				found = append(found, u)
			case errors.Is(err, errNoSuchUpload):
				r.dropIndex(u.UploadID)
			case !errors.Is(err, fs.ErrPermission):
				return out, err
			}
		}
		page, err := backend.ListMultipartUploads(found, out.Prefix, out.Delimiter, "", "", out.MaxUploads)
		if err != nil {
			return out, err
		}
		out.Uploads, out.CommonPrefixes, out.IsTruncated = page.Uploads, page.CommonPrefixes, page.IsTruncated
		out.NextKeyMarker, out.NextUploadIDMarker = page.NextKeyMarker, page.NextUploadIDMarker
		r.encodeUploads(&out)
		return out, nil
	})
}

func (r *request) encodeUploads(out *s3response.ListMultipartUploadsResult) {
	out.EncodingType = string(encoding(r.http))
	keys := []*string{&out.Prefix, &out.Delimiter, &out.KeyMarker, &out.NextKeyMarker}
	for i := range out.Uploads {
		keys = append(keys, &out.Uploads[i].Key)
	}
	for i := range out.CommonPrefixes {
		keys = append(keys, &out.CommonPrefixes[i].Prefix)
	}
	for _, key := range keys {
		*key = *r.encode(*key)
	}
}

// readIndex gives the keys and ids of the bucket's uploads, in order.
func (r *request) readIndex() (uploads []s3response.Upload, _ error) {
	err := r.asServer(func() error {
		entries, err := os.ReadDir(r.indexPath(""))
		for _, e := range entries {
			if key, err := os.Readlink(r.indexPath(e.Name())); err == nil {
				uploads = append(uploads, s3response.Upload{Key: key, UploadID: e.Name()})
			} else if !absent(err) {
				return err
			}
		}
		return err
	})
	if absent(err) {
		return nil, nil
	}
	slices.SortStableFunc(uploads, func(a, b s3response.Upload) int { return cmp.Compare(a.Key, b.Key) })
	return uploads, err
}

func (r *request) describeUpload(out *s3response.Upload) error {
	u, err := r.openUpload(out.Key, out.UploadID)
	if err != nil {
		return err
	}
	defer u.dir.Close()
	st, err := u.dir.stat("")
	out.Owner, out.Initiator = r.owner(st.Uid), s3response.Initiator(r.owner(st.Uid))
	out.Initiated = time.Unix(uuid.MustParse(u.id).Time().UnixTime())
	out.ChecksumAlgorithm, out.ChecksumType = u.Checksum.Algorithm, u.Checksum.Type
	out.StorageClass = types.StorageClassStandard
	return err
}
