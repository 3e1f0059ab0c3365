package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"mime/multipart"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"
	"github.com/valyala/fasthttp"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// onlyTo sends all requests to the rig. Some operations of the SDK choose a host of their own.
type onlyTo struct{ *rig }

func (o onlyTo) Do(req *http.Request) (*http.Response, error) {
	req.Host, req.URL.Host = req.URL.Host, o.address
	return o.client.Do(req)
}

// sdk makes a client of Amazon's SDK that reads no settings from the environment.
func (r *rig) sdk() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: new("https://" + r.address), Region: region, UsePathStyle: true, HTTPClient: onlyTo{r},
		Retryer: aws.NopRetryer{}, DisableS3ExpressSessionAuth: new(true),
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: r.key.ID, SecretAccessKey: r.key.Secret}, nil
		}),
	})
}

// contents describes all buckets, with the attributes in which their settings are.
func (r *rig) contents() string {
	var all strings.Builder
	buckets := filepath.Join(r.state.Mount, s3state.Buckets)
	r.must(filepath.WalkDir(buckets, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path)
		fmt.Fprintf(&all, "%s %q", filepath.Base(path), content)
		for _, name := range []string{recordXattr, tagsXattr, corsXattr, uploadXattr, accessBlockXattr} {
			value := make([]byte, maxXattrBytes)
			n, _ := unix.Getxattr(path, name, value)
			fmt.Fprintf(&all, " %s", value[:max(n, 0)])
		}
		return all.WriteByte('\n')
	}))
	policies, err := r.state.Publications()
	r.must(err)
	return all.String() + fmt.Sprintln(policies)
}

// fill sets a field, and those of its own that the SDK says are required. path is as in the SDK's error.
func fill(v reflect.Value, path []string) {
	switch {
	case v.Kind() == reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		fill(v.Elem(), path)
	case len(path) > 0:
		fill(v.FieldByName(path[0]), path[1:])
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
	case v.Type() == reflect.TypeFor[io.Reader]():
		v.Set(reflect.ValueOf(strings.NewReader("new")))
	case v.Type() == reflect.TypeFor[types.ObjectEncryption]():
		v.Set(reflect.ValueOf(&types.ObjectEncryptionMemberSSEKMS{Value: types.SSEKMSEncryption{KMSKeyArn: new("x")}}))
	}
}

// call calls an operation with the given fields, as far as it has them, and with any value for others that it needs.
func call(ctx context.Context, operation reflect.Value, given map[string]any) error {
	in := reflect.New(operation.Type().In(1).Elem())
	for name, value := range given {
		if field := in.Elem().FieldByName(name); field.IsValid() && reflect.TypeOf(value).AssignableTo(field.Type()) {
			field.Set(reflect.ValueOf(value))
		}
	}
	for {
		err, _ := operation.Call([]reflect.Value{reflect.ValueOf(ctx), in})[1].Interface().(error)
		missing, ok := errors.AsType[smithy.InvalidParamsError](err)
		if !ok {
			return err
		}
		for _, e := range missing.Errs() {
			fill(in, strings.Split(e.(smithy.InvalidParamError).Field(), ".")[1:])
		}
	}
}

func TestEveryOperationOfTheSDKIsServedOrChangesNothing(t *testing.T) {
	writes := strings.Fields(`AbortMultipartUpload CompleteMultipartUpload CopyObject CreateBucket CreateMultipartUpload
		DeleteBucket DeleteBucketCors DeleteBucketTagging DeleteObject DeleteObjectTagging DeleteObjects PutBucketCors
		PutBucketTagging PutObject PutObjectTagging UploadPart UploadPartCopy PutBucketPolicy DeleteBucketPolicy
		PutPublicAccessBlock DeletePublicAccessBlock`)
	reads := strings.Fields(`GetBucketAcl GetBucketCors GetBucketLocation GetBucketOwnershipControls GetBucketTagging
		GetBucketVersioning GetObject GetObjectAttributes GetObjectTagging HeadBucket HeadObject ListBuckets
		ListMultipartUploads ListObjectVersions ListObjects ListObjectsV2 ListParts GetBucketPolicy
		GetBucketPolicyStatus GetPublicAccessBlock`)
	tagging := &types.Tagging{TagSet: []types.Tag{{Key: new("new"), Value: new("tag")}}}
	const cors = "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>" +
		"</CORSRule></CORSConfiguration>"
	r, called := newRig(t), 0
	var id, before string
	prepare := func() {
		for _, name := range []string{"bucket", "empty", "missing"} {
			r.must(os.RemoveAll(r.path("../" + name)))
		}
		r.want("200", "PUT", "", "")
		r.want("200", "PUT", "/k", "precious", "X-Amz-Tagging: a=b")
		r.want("200", "PUT", "/source", "other")
		r.want("204", "PUT", "?policy", readPolicy("source"))
		id = r.want("200", "POST", "/k?uploads", "").UploadId
		r.want("200", "PUT", "/k?partNumber=1&uploadId="+id, "part")
		r.must(errors.Join(unix.Setxattr(r.path(""), tagsXattr, []byte(`{"a":"b"}`), 0),
			unix.Setxattr(r.path(""), accessBlockXattr, []byte("{}"), 0),
			unix.Setxattr(r.path(""), corsXattr, []byte(cors), 0)))
		_, err := r.sdk().CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: new("empty")})
		r.must(err)
		before = r.contents()
	}
	for method := range reflect.TypeFor[*s3.Client]().Methods() {
		if method.Name == "Options" {
			continue
		}
		called++
		// Only an empty bucket can be deleted by mistake, and only a missing one be made.
		succeeded, changed := false, false
		for _, bucket := range []string{"bucket", "empty", "missing"} {
			if r.contents() != before {
				prepare()
			}
			given := map[string]any{
				"Bucket": &bucket, "Key": new("k"), "UploadId": &id, "PartNumber": new(int32(1)), "Tagging": tagging,
				"CopySource": new("bucket/source"), "Body": strings.NewReader("new"), "Policy": new(readPolicy("*")),
				"ObjectAttributes": []types.ObjectAttributes{types.ObjectAttributesEtag},
				"Delete":           &types.Delete{Objects: []types.ObjectIdentifier{{Key: new("k")}}},
				"MultipartUpload": &types.CompletedMultipartUpload{
					Parts: []types.CompletedPart{{PartNumber: new(int32(1)), ETag: new(etagOf("part"))}},
				},
				"CORSConfiguration": &types.CORSConfiguration{
					CORSRules: []types.CORSRule{{AllowedMethods: []string{"PUT"}, AllowedOrigins: []string{"*"}}},
				},
			}
			err := call(t.Context(), reflect.ValueOf(r.sdk()).MethodByName(method.Name), given)
			if _, answered := errors.AsType[smithy.APIError](err); err != nil && !answered {
				t.Errorf("%s got no answer: %v", method.Name, err)
			}
			after := r.contents()
			if err != nil && after != before {
				t.Errorf("%s failed with %v, and changed\n%sto\n%s", method.Name, err, before, after)
			}
			succeeded, changed = succeeded || err == nil, changed || after != before
		}
		write := slices.Contains(writes, method.Name)
		if changed != write || succeeded != (write || slices.Contains(reads, method.Name)) {
			t.Errorf("%s: succeeded is %t, and changed is %t", method.Name, succeeded, changed)
		}
	}
	if called < 100 {
		t.Errorf("only %d operations were found", called)
	}
}

func TestUnknownParametersAndOptionsChangeNothing(t *testing.T) {
	r := newRig(t)
	r.want("InvalidArgument", "DELETE", "//", "")
	r.want("InvalidArgument", "DELETE", "/%2F", "")
	r.want("200", "PUT", "/k?x-id=PutObject&x-note=mine", "precious")
	before := r.contents()
	for _, request := range []string{
		"PUT /k?future", "DELETE /k?future", "GET /k?torrent", "DELETE /k?acl", "DELETE /k?retention", "PUT /k?uploads",
		"DELETE /k?partNumber=1", "PUT /k?versionId=1", "PUT /k?x-id=CopyObject", "PUT /k?tagging&uploadId=1",
		"PUT /k?x-amz-copy-source=bucket/k", "PUT /k?x-amz-server-side-encryption=AES256", "PUT /k?X-Amz-Future=1",
		"PUT /k X-Amz-Future: 1", "PUT /k X-Amz-Copy-Source: ", "PUT /k Content-Range: bytes 0-2/8",
		"PUT /k If-Unmodified-Since: Sat, 01 Jan 2000 00:00:00 GMT", "DELETE /k If-None-Match: *",
		"DELETE /k Range: bytes=0-1", "PUT /k X-Amz-Website-Redirect-Location: /a", "PATCH /k", "POST /k",
	} {
		words := strings.SplitN(request, " ", 3)
		r.want("NotImplemented", words[0], words[1], "", words[2:]...)
	}
	r.want("PreconditionFailed", "DELETE", "/k", "", "X-Amz-If-Match-Size: eight")
	r.want("AccessDenied", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k", "X-Amz-Source-Expected-Bucket-Owner: 1")
	r.equal(r.contents(), before)
}

func TestAReadIgnoresParametersThatS3DoesNotKnow(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "a{}")
	for _, query := range []string{"v=3", "1712345678", "utm_source=mail&fbclid=a%2Fb"} {
		r.want("200", "HEAD", "/k?"+query, "")
		if got := r.presigned("GET", "/k?"+query, ""); got.body != "a{}" {
			t.Errorf("?%s gives %q", query, got.body)
		}
	}
	for _, query := range []string{"v=3&acl", "response-future=1", "uploads"} {
		r.want("NotImplemented", "GET", "/k?"+query, "")
	}
	r.want("NotImplemented", "PUT", "/k?v=3", "")
}

func (r *rig) presigned(method, target, content string) reply {
	req, err := http.NewRequest(method, "https://"+r.address+"/bucket"+target, strings.NewReader(content))
	r.must(err)
	return r.send(signer.PreSignV4(*req, r.key.ID, r.key.Secret, "", region, 60))
}

func TestOptionsInAPresignedURLAreObeyed(t *testing.T) {
	r := newRig(t)
	const options = "/k?x-amz-meta-colour=red&x-amz-tagging=a%3Db&Content-Type=text%2Fa&x-amz-checksum-crc32="
	r.equal(r.presigned("PUT", options+url.QueryEscape("NSRBwg=="), "abc").Code, "200")
	r.equal(r.presigned("PUT", options+url.QueryEscape("NSRBwg=="), "abd").Code, "BadDigest")
	r.equal(r.presigned("PUT", "/k?Content-MD5=AAAAAAAAAAAAAAAAAAAAAA%3D%3D", "abd").Code, "BadDigest")
	r.equal(r.presigned("PUT", "/k?x-amz-copy-source=bucket%2Fother", "").Code, "NotImplemented")
	r.equal(r.presigned("PUT", "/k?x-amz-expected-bucket-owner=1", "").Code, "AccessDenied")
	got := r.presigned("GET", "/k?x-amz-checksum-mode=ENABLED", "")
	r.equal(got.body, "abc")
	for name, want := range map[string]string{
		"X-Amz-Meta-Colour": "red", "X-Amz-Tagging-Count": "1", "Content-Type": "text/a",
		"X-Amz-Checksum-Crc32": "NSRBwg==",
	} {
		r.equal(got.header.Get(name), want)
	}
	const placeholder = "/k?x-amz-sdk-checksum-algorithm=CRC32&x-amz-checksum-crc32=AAAAAA%3D%3D"
	r.equal(r.presigned("PUT", placeholder, "abd").Code, "200")
}

func TestOptionsInAFormAreObeyedOrRefused(t *testing.T) {
	r := newRig(t)
	client, err := minio.New(r.address, &minio.Options{
		Creds: credentials.NewStaticV4(r.key.ID, r.key.Secret, ""), Secure: true, Region: region,
	})
	r.must(err)
	for _, c := range []struct{ field, value, want string }{
		{"meta-colour", "red", "204"},
		{"server-side-encryption", "AES256", "NotImplemented"},
		{"object-lock-mode", "COMPLIANCE", "InvalidRequest"},
		{"storage-class", "GLACIER", "InvalidStorageClass"},
		{"checksum-crc32", emptyCRC32, "BadDigest"},
	} {
		policy := minio.NewPostPolicy()
		r.must(errors.Join(policy.SetBucket("bucket"), policy.SetKey("k"), policy.SetExpires(time.Now().Add(time.Hour)),
			policy.SetUserData(c.field, c.value)))
		target, fields, err := client.PresignedPostPolicy(t.Context(), policy)
		r.must(err)
		var body bytes.Buffer
		form := multipart.NewWriter(&body)
		for name, value := range fields {
			r.must(form.WriteField(name, value))
		}
		r.must(errors.Join(form.WriteField("file", c.field), form.Close()))
		req, err := http.NewRequest("POST", target.String(), &body)
		r.must(err)
		req.Header.Set("Content-Type", form.FormDataContentType())
		r.equal(r.send(req).Code, c.want)
		r.equal(r.read("k"), "meta-colour")
	}
}

func FuzzIdentify(f *testing.F) {
	f.Add("PUT", "/bucket/k?x-id=PutObject", "X-Amz-Acl")
	f.Add("DELETE", "/bucket/%2F?annotation", "If-Match")
	f.Fuzz(func(t *testing.T, method, uri, header string) {
		var req fasthttp.Request
		req.Header.SetMethod(method)
		req.SetRequestURI(uri)
		req.Header.Set(header, "x")
		op, refusal := identify(&req)
		if (op == nil) == (refusal == nil) {
			t.Fatalf("got %v and %v", op, refusal)
		}
		for name := range req.URI().QueryArgs().All() {
			name := strings.ToLower(string(name))
			if op != nil && op.name == "DeleteBucket" && name != "" && !strings.HasPrefix(name, "x-") &&
				!listed(contentParameters+" "+strings.ToLower(oldSignatureParameters), name) {
				t.Fatalf("%q deletes a bucket", uri)
			}
		}
	})
}

func TestAPresignedURLEndsOnTime(t *testing.T) {
	r := newRig(t)
	r.equal(r.presigned("PUT", "/k", "abc").Code, "200")
	req, err := http.NewRequest("GET", "https://"+r.address+"/bucket/k", http.NoBody)
	r.must(err)
	brief := signer.PreSignV4(*req, r.key.ID, r.key.Secret, "", region, 1)
	time.Sleep(2 * time.Second) // the signature has whole seconds
	r.equal(r.send(brief).Code, "AccessDenied")
}
