package gateway

import (
	"crypto/md5"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"
)

// refresh corrects the record of a file that was written through the mount.
func (r *request) refresh(o *object, upToBytes int64) error {
	stamp, err := o.stamp(o.st)
	if err != nil || stamp == o.Stamp {
		return err
	}
	var etag string
	switch {
	case o.st.Size <= rehashedBytes:
		etag, err = o.hash()
	case o.st.Size <= upToBytes:
		etag, err = r.hashOnce(o, stamp)
	case o.st.Size <= maxPutBytes:
		etag, err = r.largeETag(o, stamp)
	default:
		etag = opaqueETag(o.st, stamp)
	}
	if etag != o.ETag {
		o.Checksum, o.Upload = checksum{}, nil
		// rclone and s3cmd would believe these rather than the ETag and the time.
		delete(o.Metadata, "md5chksum")
		delete(o.Metadata, "s3cmd-attrs")
		if o.unverified == "" || !strings.HasPrefix(o.Stamp, formatStamp(o.st.Size, o.st.Mtim.Nano(), "")) {
			delete(o.Metadata, "mtime")
		}
	}
	o.digest = digest{etag, stamp}
	return err
}

// largeETag does not read the file. An object that may only have been touched, restored or compacted is hashed in the
// background, and gets its own ETag back if the content is the same.
func (r *request) largeETag(o *object, stamp string) (string, error) {
	opaque := opaqueETag(o.st, stamp)
	if known, err := loadJSON[digest](o.file, digestXattr); err != nil || known.Stamp == stamp {
		o.interim = opaque
		return known.ETag, err
	}
	if strings.HasPrefix(o.Stamp, fmt.Sprint(o.st.Size, " ")) {
		o.unverified = o.ETag
		r.store.verifier.start(r.store, *o, digest{opaque, stamp})
	}
	return opaque, nil
}

// awaits tells whether a condition names the ETag that is still being verified, and so cannot be judged yet.
func (o *object) awaits(etags string) bool { return mentions(etags, o.unverified) }

func mentions(etags, etag string) bool {
	return etag != "" && strings.Contains(etags, strings.Trim(etag, `"`))
}

// A verifier hashes large objects in the background. Its goroutines may be cut off at any point.
type verifier struct {
	running chan struct{} // has a token for each that is being read

	mu      sync.Mutex
	pending map[uint64]bool // by inode number
}

// start stores result as the digest of o, with the ETag of its record if that fits the content. If it has too much to
// do or fails, the next request starts it again.
func (v *verifier) start(s *store, o object, result digest) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.pending[o.st.Ino] || len(v.pending) == maxVerifications {
		return
	}
	var err error
	if o.file, err = o.dup(); err != nil {
		return
	}
	v.pending[o.st.Ino] = true
	go func() {
		v.running <- struct{}{}
		o.verify(s, result)
		<-v.running
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.pending, o.st.Ino)
	}()
}

func (o *object) verify(s *store, result digest) {
	defer lockThread()()
	defer o.Close()
	etag, err := o.hash()
	if etag == o.ETag {
		result.ETag = etag
	}
	if err == nil && o.unchanged(result.Stamp) {
		s.storeDigest(o.file, result)
	}
}

// storeDigest acts as the server, since the reader may not be allowed to write, and may be a stranger. If it fails, the
// next request hashes again. The thread must be locked.
func (s *store) storeDigest(f file, d digest) {
	defer s.mustBecome(s.self)
	if s.become(s.unaudited(s.self)) == nil {
		_ = storeJSON(f, digestXattr, d)
	}
}

// opaqueETag has the form of a multipart object's, which no client takes for an MD5.
func opaqueETag(st unix.Stat_t, stamp string) string {
	return fmt.Sprintf(`"%x-1"`, md5.Sum(fmt.Appendln(nil, st.Ino, stamp)))
}

// hashOnce is hash with the result stored, and shared among the requests that wait for it. One that has waited too long
// asks its client to try again, while the hashing goes on.
func (r *request) hashOnce(o *object, stamp string) (string, error) {
	if known, err := loadJSON[digest](o.file, digestXattr); err != nil || known.Stamp == stamp {
		return known.ETag, err
	}
	// The hashing needs a descriptor of its own before this request can end and close o.
	own := *o
	var err error
	if own.file, err = o.dup(); err != nil {
		return "", err
	}
	shared := r.store.hashing.DoChan(fmt.Sprintln(o.st.Ino, stamp), func() (any, error) {
		defer lockThread()()
		etag, err := own.hash()
		if err == nil && own.unchanged(stamp) {
			r.store.storeDigest(own.file, digest{etag, stamp})
		}
		return etag, err
	})
	hashed := make(chan singleflight.Result, 1)
	go func() {
		defer own.Close()
		hashed <- <-shared
	}()
	select {
	case result := <-hashed:
		return result.Val.(string), result.Err
	case <-time.After(r.store.hashTimeout):
		return "", errHashing
	}
}

// hash computes the ETag. A multipart object keeps its own if it was only touched, copied or compacted.
func (o *object) hash() (string, error) {
	if ends := o.upload().Parts; len(ends) > 0 && ends[len(ends)-1] == o.st.Size {
		sums, start := md5.New(), int64(0)
		for _, end := range ends {
			sum, err := o.md5(start, end-start)
			if err != nil {
				return "", err
			}
			sums.Write(sum)
			start = max(start, end)
		}
		if fmt.Sprintf(`"%x-%d"`, sums.Sum(nil), len(ends)) == o.ETag {
			return o.ETag, nil
		}
	}
	sum, err := o.md5(0, o.st.Size)
	return fmt.Sprintf(`"%x"`, sum), err
}

func (o *object) md5(offset, length int64) ([]byte, error) {
	h := md5.New()
	_, err := o.section(offset, length).WriteTo(h)
	return h.Sum(nil), err
}
