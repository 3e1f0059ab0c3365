package gateway

import (
	"bufio"
	"crypto/md5"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const largeBytes = 33 << 20

func (r *rig) etag(key string) string { return r.want("200", "HEAD", key, "").header.Get("ETag") }

func TestALargeFileHasOneETagWithoutBeingRead(t *testing.T) {
	r := newRig(t).anotherServer(func(s *store) { s.hashTimeout = 0 }) // a request that hashes gets SlowDown
	r.write("k", "")
	r.must(os.Truncate(r.path("k"), largeBytes))
	listing, etag := r.want("200", "GET", "?list-type=2", "").body, r.etag("/k")
	if !strings.HasSuffix(etag, `-1"`) || !strings.Contains(listing, strings.Trim(etag, `"`)) {
		t.Fatalf("got %s and %s", etag, listing)
	}
	r.want("206", "GET", "/k", "", "Range: bytes=0-0", "If-Match: "+etag)
	r.want("200", "GET", "/k?attributes", "", "X-Amz-Object-Attributes: ETag")
	r.want("200", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k")
	r.want("PreconditionFailed", "PUT", "/k", "", "If-None-Match: *")

	id := r.want("200", "POST", "/p?uploads", "").UploadId
	part := r.want("200", "PUT", "/p?partNumber=1&uploadId="+id, "", "X-Amz-Copy-Source: bucket/k").body
	if sum := fmt.Sprintf("%x", md5.Sum(make([]byte, largeBytes))); !strings.Contains(part, sum) {
		t.Errorf("the ETag of a part must be its MD5: %s", part)
	}

	r.equal(r.anotherServer().etag("/k"), etag)
	r.must(os.Truncate(r.path("k"), largeBytes+1))
	r.want("PreconditionFailed", "DELETE", "/k", "", "If-Match: "+etag)
	r.want("204", "DELETE", "/k", "", "If-Match: "+r.etag("/k"))
}

func TestALargeObjectKeepsItsETagWhenItIsCopiedOrTouched(t *testing.T) {
	r := newRig(t)
	id, list := r.uploadOnePart("/k", strings.Repeat("x", largeBytes))
	r.must(os.Chtimes(r.path(hiddenPrefix+id+"/1"), time.Time{}, time.Unix(1, 0)))
	r.want("200", "POST", "/k?uploadId="+id, list)
	etag := r.etag("/k")
	r.want("200", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k")
	r.equal(r.etag("/c"), etag)
	r.want("NoSuchUpload", "POST", "/c?uploadId="+id, list)

	r.must(os.Chtimes(r.path("k"), time.Time{}, time.Unix(1, 0)))
	meanwhile := r.etag("/k")
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		got := r.send(r.request("HEAD", "/k", "", "If-Match: "+etag))
		if got.Code != "503" || time.Now().After(deadline) {
			r.equal(got.Code+got.header.Get("ETag"), "200"+etag)
			break
		}
	}
	r.equal(r.want("200", "HEAD", "/k", "", "If-Match: "+meanwhile).header.Get("ETag"), meanwhile)
}

func TestACopyOfALargeObjectThatWasTouchedKeepsItsMetadata(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", strings.Repeat("x", largeBytes), "X-Amz-Meta-S3cmd-Attrs: mode:33261")
	r.must(os.Chtimes(r.path("k"), time.Time{}, time.Unix(1, 0)))
	r.want("200", "PUT", "/c", "", "X-Amz-Copy-Source: bucket/k")
	r.equal(r.want("200", "HEAD", "/c", "").header.Get("X-Amz-Meta-S3cmd-Attrs"), "mode:33261")
}

// Without a length or chunks, the death of the endpoint would look like the end of a successful reply.
func TestASlowReplyShowsWhereItEnds(t *testing.T) {
	r := newRig(t).anotherServer(func(s *store) { s.progressEvery = time.Millisecond })
	id, list := r.uploadOnePart("/k", "part")
	earlier, err := os.Open(r.path(hiddenPrefix + id + "/1"))
	r.must(err)
	defer earlier.Close()
	r.must(unix.Flock(int(earlier.Fd()), unix.LOCK_EX))
	resp, err := r.client.Do(r.request("POST", "/k?uploadId="+id, list))
	r.must(err)
	defer resp.Body.Close()
	earlier.Close()
	_, err = io.ReadAll(resp.Body)
	r.equal(fmt.Sprint(resp.TransferEncoding, err), "[chunked] <nil>")
}

func TestASlowListingSendsWhiteSpaceAndLeavesAnErrorToTheNextPage(t *testing.T) {
	var s *store
	r := newRig(t).anotherServer(func(made *store) { s, made.progressEvery = made, time.Millisecond })
	r.write("a", "")
	r.write("b", strings.Repeat("x", 1<<20))
	var st unix.Stat_t
	r.must(unix.Stat(r.path("b"), &st))
	fail := make(chan error, 1)
	defer close(fail)
	s.hashing.DoChan(fmt.Sprintln(st.Ino, formatStamp(st.Size, st.Mtim.Nano(), "")),
		func() (any, error) { return "", <-fail })
	resp, err := r.client.Do(r.request("GET", "?list-type=2", ""))
	r.must(err)
	defer resp.Body.Close()
	body := bufio.NewReader(resp.Body)
	_, _ = body.ReadString('\n')
	space, _ := body.Peek(1)
	r.equal(string(space), " ")
	fail <- unix.EIO
	rest, err := io.ReadAll(body)
	r.must(err)
	// On a slow machine the listing reaches b only after the failure, and hashes it itself.
	if text := string(rest); !strings.Contains(text, "<Key>a<") ||
		strings.Contains(text, "<IsTruncated>true") == strings.Contains(text, "<Key>b<") {
		t.Errorf("got %s", text)
	}
}
