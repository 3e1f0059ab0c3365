package gateway

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/retry"
	"missingos/srv/s3state"
)

const (
	abandonedAfter = 7 * 24 * time.Hour // without a new part
	sweepEvery     = time.Hour
)

// sweepUploads removes abandoned uploads and policies until ctx ends. Every node does, and two may remove the same.
func (s *store) sweepUploads(ctx context.Context) {
	for {
		report(s.state, s.log, "remove abandoned uploads", s.removeAbandoned())
		report(s.state, s.log, "remove the policies of former buckets", s.sweepPolicies())
		if !retry.Sleep(ctx, retry.Around(sweepEvery)) {
			return
		}
	}
}

// report logs a failure of background work, and tells the daemon the outcome.
func report(state s3state.State, log *slog.Logger, work string, err error) {
	if err != nil {
		log.Warn("cannot "+work, "err", err)
	}
	_ = state.ReportWork(work, err) // a daemon before 0.16 refuses it
}

// removeAbandoned goes on after an error, and returns the first. It acts as the server, since the owner may be gone.
func (s *store) removeAbandoned() error {
	buckets, first := os.ReadDir(s.state.Path(s3state.Uploads))
	for _, bucket := range buckets {
		if !validName(bucket.Name()) {
			continue
		}
		r := &request{store: s, user: s.self, isServer: true, bucketName: bucket.Name()}
		uploads, err := r.readIndex()
		first = cmp.Or(first, err)
		for _, u := range uploads {
			r.user = s.self
			err := r.run(func(r *request) error { return r.removeIfAbandoned(u.Key, u.UploadID) })
			if refusal, ok := errors.AsType[s3err.S3Error](err); ok && refusal.StatusCode() == http.StatusNotFound {
				// The upload or its bucket has been removed through the mount, or renamed, and may then come back.
				link, err := os.Lstat(r.indexPath(u.UploadID))
				if err == nil && time.Since(link.ModTime()) > abandonedAfter {
					r.dropIndex(u.UploadID)
				}
			} else if !absent(err) {
				first = cmp.Or(first, err)
			}
		}
	}
	return first
}

func (r *request) removeIfAbandoned(key, id string) error {
	u, err := r.openUpload(key, id)
	if err != nil {
		return err
	}
	defer u.dir.Close()
	st, err := u.dir.stat("")
	used := st.Mtim.Sec
	err = cmp.Or(err, r.inOverflow(u, func(dir file) error {
		overflow, err := dir.stat("")
		used = max(used, overflow.Mtim.Sec)
		return err
	}))
	end := time.Unix(used, 0).Add(abandonedAfter)
	if err != nil || time.Now().Before(end) {
		return err
	}
	if now, err := r.store.clusterTime(); err != nil || now.Before(end) {
		return err
	}
	path, _ := parentOf(key)
	parent, err := r.bucket.open(path, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer parent.Close()
	// Unlike removeUpload, this enters no directory. The owner could have moved one in that it may not empty.
	u.dir.removeParts()
	if err := unix.Unlinkat(parent.fd(), hiddenPrefix+id, unix.AT_REMOVEDIR); err != nil {
		return err
	}
	r.store.log.Info("removed an abandoned upload", "bucket", r.bucketName, "key", key, "upload", id)
	r.dropIndex(id)
	r.user.UID = int(st.Uid) // whose directories are pruned
	r.prune(path)
	return nil
}

// clusterTime gives the time that the mount gives to a change. This machine's clock may be far ahead of it.
func (s *store) clusterTime() (time.Time, error) {
	dir, err := openPath(s.state.Path(s3state.Uploads), unix.O_DIRECTORY)
	if err != nil {
		return time.Time{}, err
	}
	defer dir.Close()
	changed := dir.Chmod(0o700)
	st, err := dir.stat("")
	return time.Unix(st.Ctim.Unix()), cmp.Or(changed, err)
}
