package gateway

import (
	"bufio"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sys/unix"
)

func TestConditionsFollowHTTP(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "content")
	etag, modified := etagOf("content"), r.want("200", "HEAD", "/k", "").header.Get("Last-Modified")
	for _, c := range []struct{ want, header string }{
		{"206", "If-Range: " + etag},
		{"206", "If-Range: " + modified},
		{"200", "If-Range: " + etagOf("older")},
		{"200", "If-Range: W/" + etag},
		{"200", "If-Range: Sat, 01 Jan 2000 00:00:00 GMT"},
		{"206", `If-Match: "a", ` + etag + `, "b"`},
		{"PreconditionFailed", `If-Match: "a", W/` + etag},
		{"304", `If-None-Match: "a", W/` + etag},
	} {
		r.want(c.want, "GET", "/k", "", "Range: bytes=3-", c.header)
	}
	r.want("200", "PUT", "/d/c", "", "X-Amz-Copy-Source: bucket/k", `X-Amz-Copy-Source-If-Match: "a", `+etag)
	for _, key := range []string{"/missing", "/missing/k", "/d", "/d/"} {
		r.want("PreconditionFailed", "DELETE", key, "", "If-Match: "+etag)
		r.want("204", "DELETE", key, "")
	}
}

func TestAQuietDeletionListsOnlyErrors(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "")
	const list = "<Delete><Quiet>true</Quiet><Object><Key>k</Key></Object><Object><Key>a//b</Key></Object></Delete>"
	sum := md5.Sum([]byte(list))
	got := r.want("200", "POST", "?delete", list, "Content-Md5: "+base64.StdEncoding.EncodeToString(sum[:])).body
	r.equal(fmt.Sprint(strings.Count(got, "<Deleted>"), strings.Count(got, "<Error>"), r.ls()), "0 1[]")
}

func TestAListingOfVersionsEncodesItsPrefix(t *testing.T) {
	got := newRig(t).want("200", "GET", "?versions&encoding-type=url&prefix=a%2Bb", "").body
	if !strings.Contains(got, "<Prefix>a%2Bb</Prefix>") {
		t.Errorf("got %s", got)
	}
}

func (r *rig) uploadOnePart(key, content string) (id, list string) {
	id = r.want("200", "POST", key+"?uploads", "").UploadId
	r.want("200", "PUT", key+"?partNumber=1&uploadId="+id, content)
	return id, "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>" + etagOf(content) +
		"</ETag></Part></CompleteMultipartUpload>"
}

func TestUploadsWorkWithoutTmpfile(t *testing.T) {
	r := newRig(t).anotherServer(func(s *store) { s.noTmpfile.Store(true) })
	r.want("200", "PUT", "/k", "first")
	r.want("200", "PUT", "/k", "second")
	r.want("BadDigest", "PUT", "/d/k", "third", "Content-Md5: AAAAAAAAAAAAAAAAAAAAAA==")
	r.want("200", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k")
	id, list := r.uploadOnePart("/k", "part")
	r.want("200", "POST", "/k?uploadId="+id, list)
	r.equal(r.ls()+r.read("c")+r.read("k"), "[- c - k]secondpart")
	r.want("200", "PUT", "/d/", "")
	r.equal(fmt.Sprint(os.Remove(r.path("d"))), "<nil>")
}

func TestARepeatedCompletionWaitsAndSendsWhiteSpace(t *testing.T) {
	r := newRig(t).anotherServer(func(s *store) { s.progressEvery = time.Millisecond })
	for _, c := range []struct{ condition, want string }{
		{"If-Match: *", "<Code>NoSuchKey</Code>"}, {"If-None-Match: *", "<Key>k</Key>"},
	} {
		id, list := r.uploadOnePart("/k", "part")
		earlier, err := os.Open(r.path(hiddenPrefix + id + "/1"))
		r.must(err)
		r.must(unix.Flock(int(earlier.Fd()), unix.LOCK_EX))
		resp, err := r.client.Do(r.request("POST", "/k?uploadId="+id, list, c.condition))
		r.must(err)
		defer resp.Body.Close()
		body := bufio.NewReader(resp.Body)
		_, err = body.ReadString('\n')
		r.must(err)
		spaces, err := body.Peek(3)
		r.equal(fmt.Sprint(resp.StatusCode, string(spaces), err), "200   <nil>")
		earlier.Close()
		rest, err := io.ReadAll(body)
		if err != nil || !strings.Contains(string(rest), c.want) || strings.Contains(string(rest), "<?xml") {
			t.Errorf("got %s and %v, want %s", rest, err, c.want)
		}
	}
	r.write("large", strings.Repeat("x", 16<<20))
	out, err := r.sdk().CopyObject(t.Context(),
		&s3.CopyObjectInput{Bucket: new("bucket"), Key: new("c"), CopySource: new("bucket/large")})
	r.must(err)
	r.equal(*out.CopyObjectResult.ETag, etagOf(r.read("large")))
}

func TestHashingGoesOnAfterItsRequest(t *testing.T) {
	r := newRig(t).anotherServer(func(s *store) { s.hashTimeout = 0 })
	r.write("k", strings.Repeat("x", 16<<20))
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if got := r.send(r.request("GET", "/k", "", "Range: bytes=0-0")); got.Code != "SlowDown" {
			r.equal(got.header.Get("ETag"), etagOf(r.read("k")))
			return
		}
	}
	t.Error("the ETag was never computed")
}
