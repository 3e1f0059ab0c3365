package gateway

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

func TestKeysStayInTheirBucket(t *testing.T) {
	r := newRig(t)
	r.write("../other/secret", "secret")
	r.must(os.Chmod(r.path("../other"), 0o777))
	r.must(os.Symlink("../other", r.path("dir")))
	r.must(os.Symlink(r.path("../other/secret"), r.path("link")))
	r.must(os.Symlink("other", r.path("../bucket2")))
	r.must(syscall.Mkfifo(r.path("fifo"), 0o666))
	for _, key := range []string{
		"/../other/secret", "/a/%2e%2e/%2e%2e/other/secret", "/dir/secret", "/link", "2/secret", "/fifo", "/.dc/ctl",
	} {
		for _, got := range []reply{
			r.send(r.request("GET", key, "")), r.send(r.request("PUT", "/c", "", "X-Amz-Copy-Source: bucket"+key)),
		} {
			if got.Code == "200" || got.Code == "SignatureDoesNotMatch" {
				t.Errorf("reading %s gave %s", key, got.Code)
			}
		}
		r.send(r.request("PUT", key, "changed"))
		r.send(r.request("DELETE", key, ""))
		r.equal(r.read("../other/secret"), "secret")
	}
	for _, prefix := range []string{"", "dir/", "../other/"} {
		r.equal(fmt.Sprint(r.want("200", "GET", "?prefix="+prefix, "").Keys), "[]")
	}
	r.want("InvalidArgument", "PUT", "/a//b", "")
	r.want("NoSuchUpload", "DELETE", "/a?uploadId=../../other", "")
}

func TestListingsAreInTheOrderOfKeys(t *testing.T) {
	r := newRig(t)
	keys := []string{"a-b", "a.b/c", "a/", "a/b-", "a/b/c", "a/b/d-e", "a/b0", "a0", "b/a/a", "b/c/", "ä"}
	for _, key := range keys {
		r.want("200", "PUT", "/"+key, "")
	}
	for _, prefix := range []string{"", "a", "a/", "a/b", "b/c/", "x/"} {
		for _, delimiter := range []string{"", "/", "-", "b/"} {
			for _, after := range []string{"", "a/b", "a/b/c"} {
				var got, want []string
				for _, key := range keys {
					if name, _ := rollUp(key, prefix, delimiter); strings.HasPrefix(key, prefix) && name > after {
						want = append(want, name)
					}
				}
				query := url.Values{"prefix": {prefix}, "delimiter": {delimiter}, "start-after": {after}}
				for more := true; more; more = query.Get("continuation-token") != "" {
					page := r.want("200", "GET", "?list-type=2&max-keys=1&"+query.Encode(), "")
					got = slices.Concat(got, page.Keys, page.Prefixes)
					query.Set("continuation-token", page.NextContinuationToken)
				}
				r.equal(fmt.Sprint(query, got), fmt.Sprint(query, slices.Compact(want)))
			}
		}
	}
}

func TestANewListingOfALargeDirectoryIsFresh(t *testing.T) {
	r := newRig(t)
	r.write("b", "")
	for i := range cachedFromNames {
		r.must(os.Link(r.path("b"), r.path(fmt.Sprint("c", i))))
	}
	const list = "?list-type=2&max-keys=1"
	token := r.want("200", "GET", list, "").NextContinuationToken
	r.must(os.Rename(r.path("c0"), r.path("a")))
	r.equal(r.want("200", "GET", list+"&continuation-token="+token, "").Keys[0], "c1")
	r.equal(r.want("200", "GET", list, "").Keys[0], "a")
}

func TestADamagedUploadChangesNothing(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "old")
	for _, content := range []string{"new", strings.Repeat("x", len(buffer{}))} {
		r.want("BadDigest", "PUT", "/k", content, "X-Amz-Checksum-Crc64nvme: AAAAAAAAAAA=")
		r.want("BadDigest", "PUT", "/new/k", content, "Content-Md5: AAAAAAAAAAAAAAAAAAAAAA==")
	}
	var whole bytes.Buffer
	r.must(r.request("PUT", "/k", strings.Repeat("x", 100_000)).Write(&whole))
	conn, err := tls.Dial("tcp", r.address, r.tls)
	r.must(err)
	defer conn.Close()
	_, err = conn.Write(whole.Next(50_000))
	r.must(err)
	r.must(conn.CloseWrite())
	if answer, _ := io.ReadAll(conn); !bytes.Contains(answer, []byte("IncompleteBody")) {
		t.Errorf("half a body gave %s", answer)
	}
	r.equal(r.ls()+r.read("k"), "[- k]old")
}

func TestAFailedPutRemovesOnlyTheDirectoriesThatItMade(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/empty/k", "")
	r.must(os.Remove(r.path("empty/k")))
	for _, key := range []string{"/empty/k", "/empty/a/b/k", "/a/b/k"} {
		r.want("BadDigest", "PUT", key, "x", "Content-Md5: AAAAAAAAAAAAAAAAAAAAAA==")
		r.equal(r.ls(), "[d empty/]")
	}
	r.must(os.Remove(r.path("empty")))
}

func TestACachedRecordFollowsChanges(t *testing.T) {
	r := newRig(t)
	other := r.anotherServer()
	for _, kind := range []string{"text/a", "text/b"} {
		other.want("200", "PUT", "/k", "x", "Content-Type: "+kind, "X-Amz-Tagging: a=b")
		r.must(os.Chtimes(r.path("k"), time.Now(), time.Unix(1, 0)))
		time.Sleep(2 * clockTick)
		for range 2 {
			got := r.want("200", "GET", "/k", "").header
			r.equal(got.Get("Content-Type")+got.Get("X-Amz-Tagging-Count"), kind+"1")
		}
		other.want("204", "DELETE", "/k?tagging", "")
		r.equal(r.want("200", "GET", "/k", "").header.Get("X-Amz-Tagging-Count"), "")
	}
}

func TestConditionalWritesHaveOneWinner(t *testing.T) {
	r := newRig(t)
	servers := []*rig{r, r.anotherServer()}
	for round, condition := 0, "If-None-Match: *"; round < 10; round++ {
		winners := make(chan string, 6)
		var all sync.WaitGroup
		for i := range cap(winners) {
			content := fmt.Sprint(round, i)
			req := servers[i%2].request("PUT", "/d/k", content, condition)
			all.Go(func() {
				if got := r.send(req); got.Code == "200" {
					winners <- content
				} else if got.Code != "PreconditionFailed" {
					t.Error(got.Code)
				}
			})
		}
		all.Wait()
		r.equal(fmt.Sprint(len(winners)), "1")
		r.equal(r.read("d/k"), <-winners)
		condition = "If-Match: " + etagOf(r.read("d/k"))
	}
	r.want("PreconditionFailed", "DELETE", "/d/k", "", "If-Match: "+etagOf(""))
}

func TestAReplacementRemovesWhatACrashedOneLeft(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/k", "old")
	r.write(stagingName("k"), "never acknowledged")
	r.want("200", "PUT", "/k", "new")
	r.equal(r.ls()+r.read("k"), "[- k]new")
	r.must(os.Mkdir(r.path(stagingName("k")), 0o755))
	r.want("204", "DELETE", "/k", "", "If-Match: "+etagOf("new"))
	r.equal(r.ls(), "[]")
}

func TestAnEditBreaksOffADownload(t *testing.T) {
	r := newRig(t)
	r.write("k", "")
	r.must(os.Truncate(r.path("k"), 2*maxPutBytes))
	resp, err := r.client.Do(r.request("GET", "/k", "", "Range: bytes=0-99999999")) // more than the sockets hold
	r.must(err)
	defer resp.Body.Close()
	r.must(os.Chtimes(r.path("k"), time.Now(), time.Unix(1, 0)))
	_, err = io.Copy(io.Discard, resp.Body)
	r.equal(fmt.Sprint(err), io.ErrUnexpectedEOF.Error())
}

func TestMultipartUpload(t *testing.T) {
	r := newRig(t)
	id, first := r.want("200", "POST", "/d/k?uploads", "").UploadId, strings.Repeat("x", 5<<20)
	target, list := "/d/k?uploadId="+id, ""
	r.want("200", "PUT", target+"&partNumber=2", "replaced")
	for i, part := range []string{first, "end"} {
		r.want("200", "PUT", fmt.Sprint(target, "&partNumber=", i+1), part)
		list += fmt.Sprintf("<Part><PartNumber>%d</PartNumber><ETag>%s</ETag></Part>", i+1, etagOf(part))
	}
	list = "<CompleteMultipartUpload>" + list + "</CompleteMultipartUpload>"
	r.equal(fmt.Sprint(r.want("200", "GET", "?uploads", "").Uploads, r.want("200", "GET", "", "").Keys), "["+id+"] []")
	r.want("200", "POST", target, list, "If-None-Match: *")
	r.want("200", "POST", target, list, "If-None-Match: *") // the first answer may have been lost
	got := r.want("206", "GET", "/d/k", "", "Range: bytes=-4")
	r.equal(got.body, "xend")

	r.must(os.Chtimes(r.path("d/k"), time.Now(), time.Unix(1, 0)))
	r.equal(r.want("200", "HEAD", "/d/k", "").header.Get("ETag"), got.header.Get("ETag"))
	r.write("d/k", first+"END")
	r.equal(r.want("200", "HEAD", "/d/k", "").header.Get("ETag"), etagOf(first+"END"))

	r.want("200", "PUT", "/d/k", "another")
	r.want("NoSuchUpload", "POST", target, list)
	r.want("200", "POST", "/e/unfinished?uploads", "")
	r.want("BucketNotEmpty", "DELETE", "", "")
	r.want("204", "DELETE", "/d/k", "")
	r.equal(r.ls(), "[d e/]")
	r.want("204", "DELETE", "", "")
}

func TestPrivateFilesAndDirectoriesStayPrivate(t *testing.T) {
	r := newRig(t)
	r.want("200", "PUT", "/private/plain/k", "")
	r.must(os.Chmod(r.path("private"), 0o700))
	r.must(os.Chmod(r.path("private/plain/k"), 0o600))
	r.want("200", "PUT", "/private/plain/k", "new")
	info, err := os.Stat(r.path("private/plain/k"))
	r.must(err)
	r.equal(info.Mode().String(), "-rw-------")
	anonymous := r.request("GET", "/private/plain/k", "")
	anonymous.Header = nil
	r.equal(r.send(anonymous).Code, "AccessDenied")
	r.want("204", "DELETE", "/private/plain/k", "")
	r.must(os.Remove(r.path("private"))) // it is still there, and empty
}

func TestDeletingItsKeyRemovesADirectoryOfAnyUmask(t *testing.T) {
	r := newRig(t)
	for mode, stays := range map[os.FileMode]bool{0o775: false, 0o700: false, 0o777 | os.ModeSticky: true} {
		r.want("200", "PUT", "/out/monday/k", "")
		r.must(os.Chmod(r.path("out/monday"), mode))
		r.want("204", "DELETE", "/out/monday/", "") // it is not empty
		r.want("204", "DELETE", "/out/monday/k", "")
		r.want("204", "DELETE", "/out/monday/", "")
		if _, err := os.Stat(r.path("out")); (err == nil) != stays {
			t.Errorf("above a directory with the mode %v: %v", mode, err)
		}
		r.must(os.RemoveAll(r.path("out")))
	}
}

func FuzzSplitKey(f *testing.F) {
	for _, key := range []string{"a", "a/b/", "/", "a/../b", "a//", ".dc/ctl", "a/.dc-s3.x"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		dir, name, err := splitKey(key)
		if err == nil && (dir+name != key || !filepath.IsLocal(key) || strings.Contains("/"+key+"/", "/.dc/") ||
			filepath.Clean(key) != strings.TrimSuffix(key, "/")) {
			t.Fatalf("%q gave %q and %q", key, dir, name)
		}
	})
}
