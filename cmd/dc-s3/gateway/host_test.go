package gateway

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/signer"
)

// named sends a request to the rig's own address, with another name in its header Host.
func (r *rig) named(host, method, target, content string) reply {
	req, err := http.NewRequest(method, "https://"+host+target, strings.NewReader(content))
	r.must(err)
	req.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
	req = signer.SignV4(*req, r.key.ID, r.key.Secret, "", "eu-west-1")
	req.URL.Host = r.address
	return r.send(req)
}

func TestABucketMayBeInTheHostName(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "precious")
	for host, bucket := range map[string]string{"staging.s3.example:9000": "staging", "a.b.S3.Example.": "a.b"} {
		for _, method := range []string{"PUT", "GET", "DELETE"} {
			r.equal(r.named(host, method, "/bucket/k", "").Code, "NoSuchBucket")
		}
		r.equal(r.named(host, "PUT", "/", "").Code, "200")
		r.equal(r.named(host, "PUT", "/bucket/k", "1").Code+r.named(host, "PUT", "/a%20%2541%2B", "2").Code, "200200")
		r.equal(r.read("k")+r.read("../"+bucket+"/bucket/k")+r.read("../"+bucket+"/a %41+"), "precious12")
		r.equal(fmt.Sprint(r.named(host, "GET", "/", "").Keys), "[a %41+ bucket/k]")
		r.equal(r.named(host, "DELETE", "//bucket/k", "").Code, "InvalidArgument")
	}
	id, list := r.uploadOnePart("/parts", "part")
	got := r.named("bucket.s3.example", "POST", "/parts?uploadId="+id, list).body
	if !strings.Contains(got, "://bucket.s3.example/parts</Location>") {
		t.Errorf("got %s", got)
	}
	conn, err := tls.Dial("tcp", r.address, &tls.Config{RootCAs: r.tls.RootCAs, ServerName: "bucket.s3.example"})
	r.must(err)
	conn.Close()
}

func TestOtherHostNamesHaveTheBucketInThePath(t *testing.T) {
	r := newRig(t)
	for _, host := range []string{
		"s3.example", "west.s3.example", "eu.s3.example", "proxy", "bucket.corp.example", "buckets3.example",
		"[::1]:9000", "localhost:9000", "minio.localhost",
	} {
		r.equal(r.named(host, "PUT", "/bucket/k", host).Code+r.read("k"), "200"+host)
		if got := r.named(host, "GET", "/", "").body; !strings.Contains(got, "<Buckets>") {
			t.Errorf("%s: got %s", host, got)
		}
	}
}

func TestARequestThatCanMeanTwoBucketsIsRefused(t *testing.T) {
	r := newRig(t)
	const host = "staging.localhost"
	r.equal(r.named(host, "GET", "/?list-type=2", "").Code, "NoSuchBucket")
	r.equal(r.named(host, "PUT", "/", "").Code+r.named(host, "PUT", "/dir/k", "new").Code, "200200")
	r.equal(r.named(host, "PUT", "/bucket/k", "").Code+r.ls()+r.read("../staging/dir/k"), "InvalidRequest[]new")
}
