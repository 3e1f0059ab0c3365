package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// A store is the back end of versitygw.
type store struct {
	backend.BackendUnsupported

	state    s3state.State
	log      *slog.Logger
	self     s3state.User // the ids of the process
	accounts *accounts
	locks    [lockFiles]chan struct{} // each holds a token while a request has or awaits that lock
	hashing  singleflight.Group
	verifier verifier
	listings listingCache
	records  recordCache
	creates  createFiles

	lacksGID      bool // dc.UnauditedGID, as in a user namespace that does not map it
	owners        ownerCache
	publicReads   readCounter
	publicFailure atomic.Int64 // when a public request last failed, in Unix seconds

	noCreateUntil              atomic.Int64 // in Unix seconds; see createPause
	replacing                  atomic.Bool  // the last small object had a key that existed
	noTmpfile                  atomic.Bool
	progressEvery, hashTimeout time.Duration
	hashedBytes                int64
}

func newStore(state s3state.State, log *slog.Logger) *store {
	s := &store{
		state: state, log: log, self: s3state.User{UID: os.Geteuid(), GID: os.Getegid()},
		accounts: &accounts{state: state, log: log, shutOut: func() {}, recent: map[string]account{}},

		progressEvery: progressEvery, hashTimeout: hashTimeout, hashedBytes: hashedBytes,
		verifier: verifier{running: make(chan struct{}, verifiedAtOnce), pending: map[uint64]bool{}},
	}
	for i := range s.locks {
		s.locks[i] = make(chan struct{}, 1)
	}
	defer lockThread()()
	defer s.mustBecome(s.self)
	s.lacksGID = s.become(s.unaudited(s.self)) != nil
	return s
}

// A request is one call of the store. It must stay on its goroutine, whose thread has the user's ids.
type request struct {
	store      *store
	http       *fasthttp.RequestCtx
	user       s3state.User
	data       file // /dc/data
	bucket     file
	bucketName string
	isServer   bool     // during asServer
	made       []string // the directories that it has created, in that order
	isPublic   bool     // only the bucket's policy allows it
	grants     grants   // of that policy
	reopened   int      // how often mayBePlanted has said yes
}

// serve runs do as the user who signed the request. Unless bucket is empty, it opens that first. A read that has no
// signature, or that its user is refused, is left to the bucket's policy.
func (s *store) serve(ctx context.Context, bucket string, do func(*request) error) error {
	c := ctx.(*fasthttp.RequestCtx)
	if signerOf(c) != "" {
		if err := s.serveSigned(c, bucket, do); !errors.Is(err, errDenied) {
			return err
		}
	}
	return s.servePublic(c, bucket, do)
}

func (s *store) serveSigned(c *fasthttp.RequestCtx, bucket string, do func(*request) error) error {
	r := &request{store: s, http: c, bucketName: bucket}
	found, err := s.accounts.find(signerOf(c))
	if err == nil {
		r.user = found.User
		err = r.run(do)
	}
	if errors.Is(err, unix.EACCES) && !s.accounts.checkAccess() {
		return errUnavailable
	}
	return r.translate(err)
}

// answer is serve for calls with a result.
func answer[T any](ctx context.Context, s *store, bucket string, do func(*request) (T, error)) (out T, err error) {
	err = s.serve(ctx, bucket, func(r *request) (err error) {
		out, err = do(r)
		return err
	})
	return out, err
}

func (r *request) run(do func(*request) error) (err error) {
	defer lockThread()()
	// It is opened each time, because the mount is a new one after the daemon has restarted.
	if r.data, err = openPath(filepath.Join(r.store.state.Mount, "data"), unix.O_PATH); err != nil {
		return err
	}
	defer r.data.Close()
	defer r.store.mustBecome(r.store.self)
	if err := r.store.become(r.user); err != nil {
		return err
	}
	if r.bucketName != "" {
		if r.bucket, err = r.openBucket(r.bucketName, unix.O_PATH); err != nil {
			return err
		}
		defer r.bucket.Close()
	}
	return do(r)
}

// lockThread binds the goroutine to its thread, and keeps signals from interrupting that thread's calls, which would
// leave their outcome unknown.
func lockThread() (unlock func()) {
	runtime.LockOSThread()
	var blocked, before unix.Sigset_t
	for _, signal := range []unix.Signal{unix.SIGURG, unix.SIGTERM, unix.SIGINT} {
		blocked.Val[0] |= 1 << (signal - 1)
	}
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &blocked, &before) // it fails only for invalid arguments
	return func() {
		_ = unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil)
		runtime.UnlockOSThread()
	}
}

// become gives this thread a user's ids for files. With a uid other than 0 it loses root's privileges over files.
func (s *store) become(u s3state.User) error {
	if s.self.UID != 0 && u.UID == s.self.UID {
		return nil
	}
	// Unlike those of package syscall, these change only the calling thread. The last two never report a failure.
	if err := cmp.Or(unix.Setgroups(u.Groups), unix.Setfsgid(u.GID), unix.Setfsuid(u.UID)); err != nil {
		return err
	}
	uid, _ := unix.SetfsuidRetUid(-1)
	gid, _ := unix.SetfsgidRetGid(-1)
	if uid != u.UID || gid != u.GID {
		return fmt.Errorf("cannot take uid %d and gid %d", u.UID, u.GID)
	}
	return nil
}

// mustBecome returns to ids that the thread has had. A panic would be recovered, and leave it with the wrong ones.
func (s *store) mustBecome(u s3state.User) {
	if err := s.become(u); err != nil {
		s.log.Error("cannot restore the ids of a thread", "err", err)
		os.Exit(1)
	}
}

// asServer runs do with the ids of the process, for the endpoint's own files.
func (r *request) asServer(do func() error) error {
	if r.isServer {
		return do()
	}
	r.isServer = true
	defer func() { r.isServer = false }()
	r.store.mustBecome(r.store.self)
	defer r.store.mustBecome(r.user)
	return do()
}

func (r *request) openBucket(name string, flags int) (file, error) {
	if !utils.IsValidBucketName(name) {
		return file{}, s3err.GetBucketErr(s3err.ErrInvalidBucketName, name)
	}
	dir, err := r.data.open(bucketsDir+"/"+name, flags|unix.O_DIRECTORY)
	if absent(err) {
		err = s3err.GetBucketErr(s3err.ErrNoSuchBucket, name)
	}
	return dir, err
}

func (r *request) header(name string) string { return string(r.http.Request.Header.Peek(name)) }
