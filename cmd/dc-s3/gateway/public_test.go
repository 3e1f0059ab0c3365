package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/minio/minio-go/v7/pkg/policy"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
	"missingos/tests/need"
)

// anonymous is want without a signature. The target is sent as it is written.
func (r *rig) anonymous(code, method, target string, headers ...string) reply {
	r.Helper()
	req, err := http.NewRequest(method, "https://"+r.address, nil)
	r.must(err)
	req.URL.Opaque, req.URL.RawQuery, _ = strings.Cut("/bucket"+target, "?")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Set(name, value)
	}
	got := r.send(req)
	if got.Code != code || strings.Contains(got.body, "secret") {
		r.Fatalf("anonymous %s %s: got %s, want %s\n%.400s", method, target, got.Code, code, got.body)
	}
	return got
}

// newPublicRig has the objects pub/k and private/k, and the prefix pub/ is public.
func newPublicRig(t *testing.T) *rig {
	r := newRig(t)
	r.want("200", "PUT", "/pub/k", "hello")
	r.want("200", "PUT", "/private/k", "secret")
	r.anonymous("AccessDenied", "GET", "/pub/k")
	r.want("204", "PUT", "?policy", mcPolicy(policy.BucketPolicyReadOnly, "pub/"))
	r.equal(r.anonymous("200", "GET", "/pub/k").body, "hello")
	return r
}

func (r *rig) setStatus(name string, uid int, state string) {
	r.write("../../../auth/users/"+name+"/status.json", fmt.Sprintf(`{"uid":%d,"gid":%[1]d,"state":%q}`, uid, state))
}

// as gives the rig of a further user.
func (r rig) as(name string, uid int) *rig {
	if os.Geteuid() != 0 {
		need.Missing(r.T, "root")
	}
	r.setStatus(name, uid, "enabled")
	var err error
	r.key, err = r.state.NewKey(s3state.User{Name: name, UID: uid})
	r.must(err)
	return &r
}

func TestAPublicPrefixGivesNothingElse(t *testing.T) {
	r := newPublicRig(t)
	r.equal(r.anonymous("206", "GET", "/pub/k", "Range: bytes=1-2").body, "el")
	r.equal(r.anonymous("200", "HEAD", "/pub/k").header.Get("Content-Security-Policy"), pageSandbox)
	inHost, err := http.NewRequest("GET", "https://"+r.address+"/pub/k", nil)
	r.must(err)
	inHost.Host = "bucket.s3.example"
	got := r.send(inHost)
	r.equal(got.body+got.header.Get("Content-Security-Policy"), "hello")
	r.anonymous("NoSuchKey", "GET", "/pub/missing")
	r.anonymous("200", "GET", "?location")
	for _, query := range []string{"?prefix=pub/", "?list-type=2&prefix=pub/&fetch-owner=true&start-after=a"} {
		list := r.anonymous("200", "GET", query)
		r.equal(fmt.Sprint(list.Keys, strings.Contains(list.body, "ada")), "[pub/k] false")
	}
	r.equal(fmt.Sprint(r.anonymous("200", "GET", "?prefix=pub/../private/").Keys), "[]")

	id := r.want("200", "POST", "/pub/big?uploads", "").UploadId
	r.want("200", "PUT", "/pub/big?partNumber=1&uploadId="+id, "secret")
	r.must(os.Symlink("../private/k", r.path("pub/link")))
	r.must(os.Symlink("../private", r.path("pub/dir")))
	r.write("pub/.dc/snapshots/old/k", "secret")
	before := r.contents()
	for code, requests := range map[string][]string{
		"AccessDenied": {
			"GET /private/k", "GET /private/missing", "GET /pub", "GET /pub/k?versionId=null", "GET ", "GET ?prefix=p",
			"GET ?list-type=2", "GET ?prefix=private/&prefix=pub/", "GET ?versions&prefix=pub/",
			"GET /pub/big?uploadId=" + id, "GET /pub/k?tagging", "GET /pub/k?attributes", "GET ?policy",
			"GET ?acl", "GET ?cors", "GET ?tagging", "PUT /pub/k", "PUT ?policy", "DELETE ?policy", "DELETE /pub/k",
			"DELETE ", "POST /pub/k?uploads", "POST ?delete", "PUT /pub/c X-Amz-Copy-Source: bucket/private/k",
			"GET ?uploads&prefix=pub/", "GET ?policyStatus", "GET 2/pub/k", "GET /pub%252F..%252Fprivate/k",
		},
		"403":       {"HEAD /private/k", "HEAD "},
		"NoSuchKey": {"GET /pub/link", "GET /pub/dir/k"},
		"InvalidArgument": {
			"GET /pub/.dc/snapshots/old/k", "GET /pub/" + hiddenPrefix + id + "/1", "GET /pub//k",
			"GET /pub/../private/k", "GET /pub/%2e%2e/private/k", "GET /pub%2F..%2Fprivate/k",
		},
		"InvalidRequest": {"GET /pub/k?response-content-type=text/html"},
	} {
		for _, request := range requests {
			words := strings.SplitN(request, " ", 3)
			r.anonymous(code, words[0], words[1], words[2:]...)
		}
	}
	r.equal(r.contents(), before)

	r.must(os.Link(r.path("private/k"), r.path("pub/hard")))
	r.must(os.Chmod(r.path("private/k"), 0o600))
	r.anonymous("AccessDenied", "GET", "/pub/hard")
	list := r.anonymous("200", "GET", "?prefix=pub/")
	if strings.Contains(list.body, strings.Trim(etagOf("secret"), `"`)) {
		t.Error("the listing has the MD5 of a private file")
	}
}

func TestAPolicyIsStoredAsSentAndItsRemovalHoldsOnAnotherServer(t *testing.T) {
	r := newPublicRig(t)
	other := r.anotherServer()
	for text := range acceptedPolicies {
		r.want("204", "PUT", "?policy", text)
		r.equal(other.want("200", "GET", "?policy", "").body, text)
	}
	r.want("204", "PUT", "?policy", readPolicy("pub/k"))
	r.want("MalformedPolicy", "PUT", "?policy", changedPolicy("Allow", "Deny"))
	other.anonymous("200", "GET", "/pub/k")
	other.anonymous("AccessDenied", "GET", "/pub/k2")
	other.anonymous("AccessDenied", "GET", "?prefix=pub/k")

	isPublic := func() string {
		return fmt.Sprint(strings.Contains(r.want("200", "GET", "?policyStatus", "").body, "<IsPublic>true"))
	}
	r.must(r.state.ForbidPublic(true))
	other.anonymous("AccessDenied", "GET", "/pub/k")
	r.want("AccessDenied", "PUT", "?policy", readPolicy("*"))
	r.equal(isPublic(), "false")
	r.must(r.state.ForbidPublic(false))
	other.anonymous("200", "GET", "/pub/k")
	r.equal(isPublic(), "true")

	r.want("204", "DELETE", "?policy", "")
	other.anonymous("AccessDenied", "GET", "/pub/k")
	r.want("204", "DELETE", "?policy", "")
	r.want("NoSuchBucketPolicy", "GET", "?policy", "")

	// Nothing becomes public without a line in the audit.
	r.must(os.Remove(r.path("../../../" + s3state.AuditFile)))
	r.want("NotImplemented", "PUT", "?policy", readPolicy("*"))
	r.anonymous("AccessDenied", "GET", "/pub/k")
}

func TestAPolicyBelongsToOneDirectory(t *testing.T) {
	r := newPublicRig(t)
	s := newStore(r.state, slog.Default())
	r.must(s.sweepPolicies())
	r.anonymous("200", "GET", "/pub/k")

	// In another cluster, a new directory can have the same inode number.
	r.must(unix.Removexattr(r.path(""), s3state.PolicyXattr))
	r.anonymous("AccessDenied", "GET", "/pub/k")
	r.must(unix.Setxattr(r.path(""), s3state.PolicyXattr, []byte("1"), 0))

	r.must(os.Rename(r.path(""), r.path("../bucket2")))
	r.anonymous("AccessDenied", "GET", "2/pub/k")
	r.want("200", "PUT", "", "")
	r.want("200", "PUT", "/pub/k", "secret")
	r.must(unix.Setxattr(r.path(""), s3state.PolicyXattr, []byte("1"), 0))
	r.anonymous("AccessDenied", "GET", "/pub/k")
	r.must(s.sweepPolicies())

	r.want("204", "PUT", "?policy", readPolicy("*"))
	r.want("204", "DELETE", "/pub/k", "")
	r.want("204", "DELETE", "", "")
	left, err := r.state.Publications()
	r.equal(fmt.Sprint(left, err), "[] <nil>")
}

func TestAPublicReadHasThePresentRightsOfTheOwner(t *testing.T) {
	r := newPublicRig(t)
	ada, bob, root := r.key.UID, r.as("bob", 70002), r.as("root", 0)
	bob.want("200", "GET", "/pub/k", "")
	bob.want("200", "GET", "?list-type=2&prefix=pub%2F", "")
	bob.want("AccessDenied", "GET", "/private/k", "")
	bob.want("AccessDenied", "GET", "?list-type=2", "")

	r.must(os.Chmod(r.path(""), 0o777))
	for _, method := range []string{"PUT", "GET", "DELETE"} {
		bob.want("AccessDenied", method, "?policy", readPolicy("*"))
	}
	root.want("AccessDenied", "PUT", "?policy", readPolicy("*"))

	r.write("pub/roots", "secret")
	r.must(os.Chmod(r.path("pub/roots"), 0o640))
	r.anonymous("AccessDenied", "GET", "/pub/roots")
	r.write("pub/groups", "hello")
	r.must(errors.Join(os.Chown(r.path("pub/groups"), 0, ada), os.Chmod(r.path("pub/groups"), 0o640)))
	r.anonymous("200", "GET", "/pub/groups")
	for _, path := range []string{"pub/k", "pub", "", ".."} {
		r.must(os.Chmod(r.path(path), 0o070))
		r.anonymous("AccessDenied", "GET", "/pub/k")
		r.must(os.Chmod(r.path(path), 0o755))
	}
	for _, uid := range []int{70002, 0} {
		r.must(os.Chown(r.path(""), uid, uid))
		r.anonymous("AccessDenied", "GET", "/pub/k")
	}
	root.want("AccessDenied", "PUT", "?policy", readPolicy("*"))
	r.must(os.Chown(r.path(""), ada, ada))
	r.anonymous("200", "GET", "/pub/k")

	// A new server has no users in memory.
	r.setStatus("ada", ada, "disabled")
	r.anotherServer().anonymous("AccessDenied", "GET", "/pub/k")
	r.setStatus("ada", ada, "enabled")
	r.anotherServer().anonymous("200", "GET", "/pub/k")
	r.write("../../../auth/users/ada/id", "7")
	r.anotherServer().anonymous("AccessDenied", "GET", "/pub/k")
	r.must(os.RemoveAll(r.path("../../../auth/users/ada")))
	r.anotherServer().anonymous("AccessDenied", "GET", "/pub/k")
}

func TestPublicReadsAreLoggedAsOneCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c readCounter
		var out bytes.Buffer
		log := slog.New(slog.NewTextHandler(&out, nil))
		for range 1000 {
			c.add(log, "site")
		}
		time.Sleep(3 * publicReportEvery)
		synctest.Wait()
		if got := out.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "bucket=site requests=1000") {
			t.Errorf("the log has %q", got)
		}
	})
}

func TestAStrangerLearnsTheRegionAndNotWhetherABucketExists(t *testing.T) {
	r := newRig(t)
	for _, bucket := range []string{"", "-missing"} {
		r.equal(r.anonymous("403", "HEAD", bucket).header.Get("X-Amz-Bucket-Region"), region)
		for _, target := range []string{"", "/k", "?location", "?list-type=2&max-keys=x", "?publicAccessBlock"} {
			r.anonymous("AccessDenied", "GET", bucket+target, "Origin: https://a.example")
			r.anonymous("AccessDenied", "GET", bucket+target, "X-Amz-Expected-Bucket-Owner: 0")
		}
	}
}

func TestTheBodyOfAStrangerIsNotReadIntoMemory(t *testing.T) {
	r := newRig(t)
	req, err := http.NewRequest("GET", "https://"+r.address+"/bucket/k", strings.NewReader("body"))
	r.must(err)
	req.Header.Set("X-Amz-Content-Sha256", strings.Repeat("0", 64))
	r.equal(r.send(req).Code, "AccessDenied") // and not that the sum differs
}

func TestAPolicyThatWasChangedUnderAnotherNameDoesNotComeBack(t *testing.T) {
	for method, text := range map[string]string{
		"DELETE": "", "PUT": strings.ReplaceAll(readPolicy("other"), ":bucket", ":bucket2"),
	} {
		r := newPublicRig(t)
		r.must(os.Rename(r.path(""), r.path("../bucket2")))
		r.want("204", method, "2?policy", text)
		r.must(os.Rename(r.path("../bucket2"), r.path("")))
		r.anonymous("AccessDenied", "GET", "/pub/k")
	}
}

func TestADamagedPolicyDoesNotStopTheSweep(t *testing.T) {
	r := newPublicRig(t)
	r.must(os.WriteFile(r.state.Path("public", "a-bucket@1"), []byte("{"), 0o600))
	r.must(os.RemoveAll(r.path("")))
	r.must(newStore(r.state, slog.Default()).sweepPolicies())
	left, err := r.state.Publications()
	r.equal(fmt.Sprint(left, err), "[] <nil>")
}

func TestAPrivateFileStaysPlantedIfItsLinkIsRemovedAfterTheOpen(t *testing.T) {
	r := newPublicRig(t)
	r.must(errors.Join(os.Chmod(r.path("private/k"), 0o600), os.Chmod(r.path("pub/k"), 0o600)))
	r.anonymous("200", "GET", "/pub/k")
	r.must(os.Link(r.path("private/k"), r.path("pub/hard")))
	dir, err := openPath(r.path("pub"), unix.O_PATH)
	r.must(err)
	defer dir.Close()
	f, err := dir.open("hard", 0)
	r.must(err)
	defer f.Close()
	r.must(os.Remove(r.path("pub/hard")))
	st, err := f.stat("")
	r.equal(fmt.Sprint(mayBePlanted(dir, "hard", st), err), "true <nil>")
}
