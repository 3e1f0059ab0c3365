package s3state

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"missingos/srv/dc"
)

const (
	// AuditFile is the file below the mount through which changes of public access reach the audit.
	AuditFile = "auth/s3-audit"

	// PolicyXattr marks a directory that has ever been given a policy. It opens nothing by itself, but no policy holds
	// without it. If the endpoint's files are copied to another cluster, it keeps a policy from fitting a new bucket
	// with the same name and inode number.
	PolicyXattr = "user.dc.s3.had-policy"

	publicDir     = "public"
	forbiddenFile = "public-forbidden"
)

// A Publication is the bucket policy that an owner has set. It is not stored with the bucket, where everybody who may
// write there could forge it, and where copies and backups of the bucket would take it along.
type Publication struct {
	Bucket string    `json:"bucket"`
	Inode  uint64    `json:"inode"` // of the bucket's directory
	User   string    `json:"user"`
	UID    int       `json:"uid"`
	UserID uint64    `json:"user_id"`
	Set    time.Time `json:"set"`
	Grants string    `json:"grants"` // a summary for people
	Policy string    `json:"policy"` // as it was sent
}

// IsOf tells whether this user has set the policy, and not an earlier one with its name or uid, and is still
// the owner of the bucket's directory.
func (p Publication) IsOf(u User, bucketUID uint32) bool {
	return p.User == u.Name && p.UID == u.UID && p.UserID == u.ID && p.UID == int(bucketUID)
}

// publicationName has the inode, so that a late request for a removed bucket cannot touch the policy of its successor.
func publicationName(bucket string, inode uint64) string {
	return bucket + "@" + strconv.FormatUint(inode, 10)
}

// Publish stores a policy durably, in place of the bucket's previous one.
func (s State) Publish(p Publication) error {
	text, err := json.Marshal(p)
	if err := cmp.Or(err, s.dir().Create(publicDir)); err != nil {
		return err
	}
	return s.dir().Write(s.Path(publicDir, publicationName(p.Bucket, p.Inode)), append(text, '\n'), 0o600, os.Rename)
}

// Unpublish removes a policy durably. The error is fs.ErrNotExist if there is none.
func (s State) Unpublish(bucket string, inode uint64) error {
	return removeDurably(s.Path(publicDir, publicationName(bucket, inode)))
}

// UnpublishFormerNames removes the policies that a bucket got under other names. They would hold again if it were
// renamed back.
func (s State) UnpublishFormerNames(bucket string, inode uint64) error {
	all, err := s.Published()
	for _, p := range all {
		if p.Inode == inode && p.Bucket != bucket {
			if failed := s.Unpublish(p.Bucket, inode); !errors.Is(failed, fs.ErrNotExist) {
				audited := s.Audit("remove the policy of a renamed bucket", p.Bucket, dc.AuditResult(failed))
				err = cmp.Or(err, failed, audited)
			}
		}
	}
	return err
}

// Publication reads the policy of a directory with a valid bucket name. The error is fs.ErrNotExist if it has none.
func (s State) Publication(bucket string, inode uint64) (p Publication, _ error) {
	name := publicationName(bucket, inode)
	text, err := s.dir().Read(publicDir, name)
	if err == nil && (json.Unmarshal(text, &p) != nil || publicationName(p.Bucket, p.Inode) != name) {
		err = fmt.Errorf("%s is damaged; remove it", s.Path(publicDir, name))
	}
	return p, err
}

// Published lists the stored policies without reading them, so each has only Bucket and Inode.
func (s State) Published() (all []Publication, _ error) {
	entries, err := os.ReadDir(s.Path(publicDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		bucket, number, _ := strings.Cut(e.Name(), "@")
		if inode, err := strconv.ParseUint(number, 10, 64); err == nil {
			all = append(all, Publication{Bucket: bucket, Inode: inode})
		}
	}
	return all, nil
}

// Publications reads the stored policies, also those whose buckets are gone.
func (s State) Publications() (all []Publication, _ error) {
	names, err := s.Published()
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if p, err := s.Publication(name.Bucket, name.Inode); err == nil {
			all = append(all, p)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return all, nil
}

// PublicForbidden tells whether an administrator has forbidden public access.
func (s State) PublicForbidden() (bool, error) {
	_, err := os.Lstat(s.Path(forbiddenFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return true, err
}

// ForbidPublic forbids public access, or allows it again. The policies stay.
func (s State) ForbidPublic(forbid bool) error {
	if forbid {
		return s.dir().Write(s.Path(forbiddenFile), nil, 0o600, os.Rename)
	}
	if err := removeDurably(s.Path(forbiddenFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func removeDurably(path string) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	return cmp.Or(os.Remove(path), dir.Sync())
}

// Audit adds a line about a bucket, or with "" about all, to the cluster's audit. The result "started" announces a new
// policy, and fails with errors.ErrUnsupported until the cluster's upgrade is finalized.
func (s State) Audit(act, bucket, result string) error {
	return s.tellDaemon(map[string]string{"act": act, "bucket": bucket, "result": result})
}

// ReportWork tells the daemon the outcome of background work, for its alerts. work completes "cannot ...".
func (s State) ReportWork(work string, outcome error) error {
	request := map[string]string{"work": work}
	if outcome != nil {
		request["error"] = fmt.Sprintf("%.500v", outcome)
	}
	return s.tellDaemon(request)
}

func (s State) tellDaemon(request map[string]string) error {
	path := filepath.Join(s.Mount, AuditFile)
	const flags = syscall.O_RDWR | syscall.O_APPEND | syscall.O_CLOEXEC
	fd, err := syscall.Open(path, flags, 0) // os.OpenFile would poll the file
	for err == syscall.EINTR {
		fd, err = syscall.Open(path, flags, 0)
	}
	if err == syscall.ENOENT { // the daemon is one of release 0.14
		err = errors.ErrUnsupported
	}
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()
	if err := json.NewEncoder(f).Encode(request); err != nil {
		return err
	}
	_, err = io.ReadAll(f) // the first read commits the request
	return err
}
