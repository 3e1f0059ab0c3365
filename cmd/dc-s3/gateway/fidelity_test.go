package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime/multipart"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"
)

var onlyPart = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>" + etagOf("abc") +
	"</ETag></Part></CompleteMultipartUpload>"

// begin uploads onlyPart, and returns the target of the completion.
func (r *rig) begin(key string, headers ...string) string {
	target := key + "?uploadId=" + r.want("200", "POST", key+"?uploads", "", headers...).UploadId
	r.want("200", "PUT", target+"&partNumber=1", "abc")
	return target
}

func (r *rig) prefixes(query string) string {
	return fmt.Sprint(r.want("200", "GET", "?delimiter="+query, "").Prefixes)
}

func TestAListingShowsNothingOfUnfinishedObjects(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/done/deep/k", "x")
	r.want("200", "PUT", "/marked/", "")
	r.begin("/done/open/k")
	r.begin("/marked/k")
	upload := r.begin("/open-1/deep/k")

	const size = 16 << 20 // more than the sockets hold, so the server is reading when the write returns
	body, send := io.Pipe()
	defer send.Close()
	put, code := r.request("PUT", "/put/deep/k", ""), make(chan string, 1)
	put.Body, put.GetBody, put.ContentLength = body, nil, size+1
	go func() { code <- r.send(put).Code }()
	_, _ = send.Write(make([]byte, size))

	for _, kind := range []string{"", "&list-type=2", "&versions"} {
		r.equal(r.prefixes("/"+kind), "[done/ marked/]")
		r.equal(r.prefixes("/&prefix=done/"+kind), "[done/deep/]")
		r.equal(r.prefixes("-"+kind), "[]")
	}
	r.equal(r.want("200", "GET", "?list-type=2&delimiter=/&max-keys=2", "").NextContinuationToken, "")
	_, _ = send.Write([]byte{0})
	send.Close()
	r.equal(<-code, "200")
	r.want("200", "POST", upload, onlyPart)
	r.must(os.MkdirAll(r.path("empty/below"), 0o755))
	r.equal(r.prefixes("/"), "[done/ empty/ marked/ open-1/ put/]")
}

func TestAnyRegionIsTaken(t *testing.T) {
	r, content := newRig(t), strings.Repeat("x", 200_000)
	for _, name := range []string{"eu-central-1", "auto"} {
		client, err := minio.New(r.address, &minio.Options{
			Creds: credentials.NewStaticV4(r.key.ID, r.key.Secret, ""), Secure: true, Region: name,
			Transport: r.client.Transport,
		})
		r.must(err)
		r.must(client.MakeBucket(t.Context(), name, minio.MakeBucketOptions{Region: name}))

		policy := minio.NewPostPolicy()
		r.must(errors.Join(policy.SetBucket(name), policy.SetKey("k"), policy.SetExpires(time.Now().Add(time.Hour))))
		target, fields, err := client.PresignedPostPolicy(t.Context(), policy)
		r.must(err)
		var body bytes.Buffer
		form := multipart.NewWriter(&body)
		for name, value := range fields {
			r.must(form.WriteField(name, value))
		}
		r.must(errors.Join(form.WriteField("file", content), form.Close()))
		post, err := http.NewRequest("POST", target.String(), &body)
		r.must(err)
		post.Header.Set("Content-Type", form.FormDataContentType())
		r.equal(r.send(post).Code, "204")

		target, err = client.PresignedGetObject(t.Context(), name, "k", time.Hour, nil)
		r.must(err)
		r.equal(r.send(&http.Request{URL: target}).body, content)
		head := *r.request("HEAD", "", "")
		r.equal(r.send(signer.SignV4(head, r.key.ID, r.key.Secret, "", name)).header.Get("X-Amz-Bucket-Region"), name)
		r.equal(r.send(signer.SignV4(head, r.key.ID, "wrong", "", name)).Code, "403")
	}
}

func TestMetadataComesBackAsItCame(t *testing.T) {
	r := newRig(t)
	given := []string{
		"X-Amz-Meta-Latin: caf\xe9", "X-Amz-Meta-Utf: é <&>", "X-Amz-Meta-Empty: ", "X-Amz-Meta-A_b.c: a  b",
		"X-Amz-Meta-Word: =?UTF-8?B?w6k=?=", "Content-Disposition: attachment; filename=\"\xe9\"", "Expires: 0",
		"Content-Type: Text/Plain;charset=x", "Content-Encoding: br, zstd", "Cache-Control: max-age=1",
	}
	r.want("200", "PUT", "/small", "x", given...)
	r.want("200", "PUT", "/large", strings.Repeat("x", 2*maxCreatedBytes), given...)
	r.want("200", "PUT", "/dir/", "", given...)
	r.want("200", "PUT", "/copy", "", "X-Amz-Copy-Source: bucket/small")
	r.want("200", "POST", r.begin("/parts", given...), onlyPart)
	r.want("204", "DELETE", "/small?tagging", "")
	for _, key := range []string{"/small", "/large", "/dir/", "/copy", "/parts"} {
		for _, method := range []string{"GET", "HEAD"} {
			got := r.want("200", method, key, "").header
			for _, line := range given {
				name, want, _ := strings.Cut(line, ": ")
				if values := got.Values(name); len(values) != 1 || values[0] != want {
					t.Errorf("%s %s: %s is %q, want %q", method, key, name, values, want)
				}
			}
		}
	}
	r.equal(r.want("304", "GET", "/small", "", "If-None-Match: *").header.Get("Cache-Control"), "max-age=1")
	twice := r.request("PUT", "/twice", "x")
	twice.Header["Cache-Control"] = []string{"no-store", "private"}
	r.equal(r.send(twice).Code, "200")
	r.equal(r.want("200", "HEAD", "/twice", "").header.Get("Cache-Control"), "no-store,private")
	for _, query := range []string{"x-amz-meta-a=b%0Ac", "x-amz-meta-a%3Ab=c"} {
		r.equal(r.presigned("PUT", "/k?"+query, "").Code, "InvalidArgument")
	}
}

func TestNoValueOfAnOptionIsIgnored(t *testing.T) {
	r := newRig(t)
	guarded, upload := r.begin("/k", "If-None-Match: *"), r.begin("/a%20b", "X-Amz-Meta-A: 1")
	r.want("200", "PUT", "/k", "precious", "X-Amz-Acl: bucket-owner-full-control", "X-Amz-Storage-Class: STANDARD")
	before := r.contents()
	for _, c := range [][]string{
		{"AccessControlListNotSupported", "PUT", "/k", "", "X-Amz-Acl: public-read"},
		{"AccessControlListNotSupported", "POST", "/k?uploads", "", "X-Amz-Grant-Read: id=1"},
		{"InvalidStorageClass", "PUT", "/k?x-amz-storage-class=GLACIER", ""},
		{"NotImplemented", "PUT", "2", "", "X-Amz-Object-Ownership: ObjectWriter"},
		{"NotImplemented", "PUT", "2", "<CreateBucketConfiguration><Bucket/></CreateBucketConfiguration>"},
		{"NotImplemented", "GET", "/k?response-future=1", ""},
		{"NotImplemented", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k", "X-Amz-Copy-Source-If-Future: 1"},
		{"NotImplemented", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k", "X-Amz-Checksum-Crc32: NSRBwg=="},
		{"InvalidArgument", "GET", "?encoding-type=base64", ""},
		{"PreconditionFailed", "GET", "/k?attributes", "", "X-Amz-Object-Attributes: ETag", "If-Match: other"},
		{"PreconditionFailed", "POST", guarded, onlyPart},
		{"InvalidArgument", "POST", upload, onlyPart, "X-Amz-Meta-A: 2"},
		{"InvalidArgument", "PUT", upload + "&partNumber=2", "x", "X-Amz-Tagging: a=b"},
		{"BadDigest", "POST", upload, onlyPart, "X-Amz-Checksum-Crc32: " + emptyCRC32},
	} {
		if got := r.send(r.request(c[1], c[2], c[3], c[4:]...)).Code; got != c[0] {
			t.Errorf("%q: got %s", c, got)
		}
	}
	r.equal(r.contents(), before)
	uploads, err := r.sdk().ListMultipartUploads(t.Context(),
		&s3.ListMultipartUploadsInput{Bucket: new("bucket"), EncodingType: types.EncodingTypeUrl})
	r.must(err)
	r.equal(*uploads.Uploads[0].Key, "a%20b")
	r.want("200", "POST", upload, onlyPart, "X-Amz-Meta-A: 1", "X-Amz-Checksum-Crc32: NSRBwg==")
	got, err := r.sdk().GetObjectAttributes(t.Context(), &s3.GetObjectAttributesInput{
		Bucket: new("bucket"), Key: new("a b"), ObjectAttributes: types.ObjectAttributesEtag.Values(),
	})
	r.must(err)
	r.equal(fmt.Sprintln(*got.ObjectParts.TotalPartsCount, *got.ObjectParts.Parts[0].Size, *got.Checksum.ChecksumCRC32),
		"1 3 NSRBwg==\n")
	buckets, err := r.sdk().ListBuckets(t.Context(), &s3.ListBucketsInput{BucketRegion: new("elsewhere")})
	r.must(err)
	r.equal(fmt.Sprint(len(buckets.Buckets)), "0")
}

func TestOnlyAbandonedUploadsAreRemoved(t *testing.T) {
	r := newRig(t)
	idleFor := func(dir string, d time.Duration) string {
		target := r.begin(dir + "k")
		_, id, _ := strings.Cut(target, "=")
		r.must(os.Chtimes(r.path(dir+hiddenPrefix+id), time.Time{}, time.Now().Add(-d)))
		return target
	}
	r.want("200", "PUT", "/k", "precious")
	gone := []string{idleFor("/", abandonedAfter+time.Hour), idleFor("/old/deep/", abandonedAfter+time.Hour)}
	kept := []string{idleFor("/slow/", abandonedAfter-time.Hour), idleFor("/slow/", 2*abandonedAfter)}
	r.want("200", "PUT", kept[1]+"&partNumber=2", "more")
	r.must(newStore(r.state, slog.Default()).removeAbandoned())
	r.equal(r.ls()+r.read("k"), "[- k d slow/]precious")
	for i := range gone {
		r.want("NoSuchUpload", "POST", gone[i], onlyPart)
		r.want("200", "POST", kept[i], onlyPart)
	}
}

func TestAYoungUploadOutlastsARenameOfItsDirectory(t *testing.T) {
	r := newRig(t)
	r.begin("/dir/k")
	r.must(os.Rename(r.path("dir"), r.path("away")))
	r.must(newStore(r.state, slog.Default()).removeAbandoned())
	r.must(os.Rename(r.path("away"), r.path("dir")))
	uploads, err := r.sdk().ListMultipartUploads(t.Context(), &s3.ListMultipartUploadsInput{Bucket: new("bucket")})
	r.must(err)
	r.equal(fmt.Sprint(len(uploads.Uploads)), "1")
}

func FuzzRegion(f *testing.F) {
	f.Add("--b\r\nContent-Disposition: form-data; name=x-amz-credential\r\n\r\nk/d/auto/s3/aws4_request\r\n--b--")
	f.Fuzz(func(t *testing.T, form string) {
		got := regionOf(formCredential(strings.NewReader(form), "multipart/form-data; boundary=b"))
		if len(got) > maxRegionBytes || strings.Contains(got, "/") {
			t.Errorf("got %q", got)
		}
	})
}
