package gateway

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"sync"
	"time"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/auth"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/s3state"
)

// A public read runs as the bucket's owner, within the bucket's policy. The policy is read for each request, so its
// removal holds at once on all nodes.

// pageSandbox gives a public page an origin of its own. It can then read neither the cookies of the host, which ignore
// ports, nor what the pages of other buckets have stored.
const pageSandbox = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads"

// signerOf gives the key that has signed a request, or "".
func signerOf(ctx context.Context) string {
	signer, _ := ctx.Value(string(utils.ContextKeyAccount)).(auth.Account)
	return signer.Access
}

// actionOf gives what a policy must allow for a request, or "" if no policy can.
func actionOf(c *fasthttp.RequestCtx) action {
	switch operationOf(c).name {
	case "GetObject", "HeadObject":
		if c.QueryArgs().Has("versionId") {
			return getVersion
		}
		return getObject
	case "ListObjects", "ListObjectsV2", "HeadBucket":
		return listBucket
	case "GetBucketLocation":
		return getLocation
	}
	return ""
}

// servePublic is serve for a request that only a policy can allow. do must call checkGranted with its key or prefix.
func (s *store) servePublic(c *fasthttp.RequestCtx, bucket string, do func(*request) error) error {
	if actionOf(c) == "" || bucket == "" {
		return errDenied
	}
	r := &request{store: s, http: c, user: s.self, bucketName: bucket, isPublic: true}
	err := r.run(func(r *request) error {
		if err := r.becomeOwner(); err != nil {
			return err
		}
		return do(r)
	})
	if errors.Is(err, unix.EACCES) && !s.accounts.checkAccess() {
		return errUnavailable
	}
	err = r.translate(err)
	if refusal, ok := err.(s3err.S3Error); ok && r.grants == nil && refusal.StatusCode() < 500 {
		return errDenied // a stranger does not learn whether the bucket exists
	}
	return err
}

// becomeOwner gives the request the ids of the bucket's owner and the grants of its policy, if that is in force.
func (r *request) becomeOwner() error {
	p, owner, err := r.publication()
	if err != nil || owner.Disabled || owner.UID == 0 {
		return cmp.Or[error](err, errDenied)
	}
	if forbidden, err := r.publicForbidden(); forbidden {
		return cmp.Or[error](err, errDenied)
	}
	g, err := parsePolicy([]byte(p.Policy), p.Bucket)
	if err != nil || g[actionOf(r.http)] == nil {
		return errDenied
	}
	r.user = r.store.unaudited(owner)
	if err := r.store.become(r.user); err != nil {
		return err
	}
	// The server has opened the bucket, so this checks that the owner can reach it too.
	if _, err := r.data.stat(bucketsDir + "/" + p.Bucket); absent(err) {
		return errDenied
	} else if err := cmp.Or(err, r.checkMark()); err != nil {
		return err
	}
	r.grants = g
	return nil
}

// unaudited gives ids with the same rights, whose refusals by /dc/auth/policy are left out of the audit.
func (s *store) unaudited(u s3state.User) s3state.User {
	if !s.lacksGID {
		u.GID, u.Groups = dc.UnauditedGID, append([]int{u.GID}, u.Groups...)
	}
	return u
}

// publication gives the policy that the present owner has set for this very directory, and that user.
func (r *request) publication() (p s3state.Publication, owner s3state.User, _ error) {
	st, err := r.bucket.stat("")
	if err != nil {
		return p, owner, err
	}
	err = r.asServer(func() (err error) {
		if p, err = r.store.state.Publication(r.bucketName, st.Ino); err == nil {
			owner, err = r.store.owners.find(r.store.state, p.User)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) || err == nil && !p.IsOf(owner, st.Uid) {
		err = errNoPolicy
	}
	return p, owner, err
}

func (r *request) checkMark() error {
	if mark, err := r.bucket.xattr(s3state.PolicyXattr); err != nil || mark == nil {
		return cmp.Or[error](err, errNoPolicy)
	}
	return nil
}

// publicForbidden is also true if it fails.
func (r *request) publicForbidden() (forbidden bool, err error) {
	err = r.asServer(func() (err error) {
		forbidden, err = r.store.state.PublicForbidden()
		return err
	})
	return forbidden, err
}

// checkGranted refuses a public request for a key, or for the listing of a prefix, that the policy does not name.
func (r *request) checkGranted(name string) error {
	if !r.isPublic {
		return nil
	} else if !r.grants.allow(actionOf(r.http), name) {
		return errDenied
	}
	r.store.publicReads.add(r.store.log, r.bucketName)
	return nil
}

// mayBePlanted tells whether a file may be a private one of the owner, which somebody who cannot read it has linked
// into the bucket. st is that of the open file. Its link may have been removed since, so the key must still name it.
func mayBePlanted(dir file, key string, st unix.Stat_t) bool {
	if !isRegular(st) || st.Mode&unix.S_IROTH != 0 {
		return false
	}
	again, err := dir.open(key, unix.O_PATH)
	if err != nil {
		return true
	}
	defer again.Close()
	now, err := again.stat("")
	return err != nil || st.Nlink > 1 || now.Ino != st.Ino || now.Ctim != st.Ctim // a new link changes the ctime
}

// confinePage adds the headers of an anonymous reply. A bucket in the host name already has an origin of its own.
func confinePage(reply *fasthttp.Response, bucketInHost bool) {
	reply.Header.Set("X-Content-Type-Options", "nosniff")
	if !bucketInHost {
		reply.Header.Set("Content-Security-Policy", pageSandbox)
	}
}

// An ownerCache keeps users for as long as keys are kept, so that strangers cannot load the leader of meta.
type ownerCache struct {
	mu     sync.Mutex
	period time.Time
	users  map[string]func() (s3state.User, error)
}

// find must be called with the ids of the process.
func (c *ownerCache) find(state s3state.State, name string) (s3state.User, error) {
	c.mu.Lock()
	if time.Since(c.period) >= keyLifetime {
		c.period, c.users = time.Now(), map[string]func() (s3state.User, error){}
	}
	read := c.users[name]
	if read == nil {
		read = sync.OnceValues(func() (s3state.User, error) { return state.User(name) })
		c.users[name] = read
	}
	c.mu.Unlock()
	return read()
}

// A readCounter logs how many public requests each bucket has had. A line for each would let strangers fill the log.
type readCounter struct {
	mu     sync.Mutex
	counts map[string]int // nil while no report is due
	timer  *time.Timer
}

func (c *readCounter) add(log *slog.Logger, bucket string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts, c.timer = map[string]int{}, time.AfterFunc(publicReportEvery, func() { c.report(log) })
	}
	c.counts[bucket]++
}

func (c *readCounter) report(log *slog.Logger) {
	c.mu.Lock()
	counts := c.counts
	if c.counts = nil; counts != nil {
		c.timer.Stop()
	}
	c.mu.Unlock()
	for bucket, n := range counts {
		log.Info("public reads", "bucket", bucket, "requests", n)
	}
}
