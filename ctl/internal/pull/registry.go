package pull

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"oras.land/oras-go/v2/errdef"
	"oras.land/oras-go/v2/registry"
	"oras.land/oras-go/v2/registry/remote"
	"oras.land/oras-go/v2/registry/remote/auth"
	"oras.land/oras-go/v2/registry/remote/credentials"
	"oras.land/oras-go/v2/registry/remote/errcode"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/retry"
)

// A source is a repository of a registry.
type source struct {
	repo         *remote.Repository
	transport    *http.Transport
	stall, pause time.Duration
	options      *Options
	hasFallback  bool
	verb         string // of dcctl image

	answered  atomic.Bool  // some request has had an answer
	notBefore atomic.Int64 // by the last Retry-After, in Unix nanoseconds
}

// A permanent error would happen again.
type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

func newSource(at origin, o *Options) (*source, error) {
	s := &source{
		options: o, hasFallback: at.hasFallback, verb: "pull",
		transport: http.DefaultTransport.(*http.Transport).Clone(),
		stall:     cmp.Or(o.stall, dc.PullStallTimeout), pause: cmp.Or(o.pause, time.Second/2),
	}
	client := &auth.Client{Client: &http.Client{Transport: s}, Cache: auth.NewCache()}
	client.SetUserAgent("dcctl")
	if o.Credentials != "" {
		store, err := credentials.NewStore(o.Credentials, credentials.StoreOptions{})
		if err != nil {
			return nil, fmt.Errorf("read the credentials in %s: %w", o.Credentials, err)
		}
		client.Credential = credentials.Credential(store)
	}
	s.repo = &remote.Repository{
		Client: client, Reference: registry.Reference{Registry: at.host, Repository: at.name}, PlainHTTP: at.plainHTTP,
	}
	return s, nil
}

// RoundTrip notes what the library's errors leave out of an answer.
func (s *source) RoundTrip(r *http.Request) (*http.Response, error) {
	answer, err := s.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	s.answered.Store(true)
	if wait := retry.After(answer.Header.Get("Retry-After")); wait > 0 && answer.StatusCode >= 400 {
		s.notBefore.Store(time.Now().Add(wait).UnixNano())
	}
	return answer, nil
}

// requestedWait is what is left of the last Retry-After.
func (s *source) requestedWait() time.Duration { return time.Until(time.Unix(0, s.notBefore.Load())) }

// resolve fetches the manifest or index that a reference names. It is the first call, and settles the protocol.
// If the store may have it, HEAD is tried first, which Docker Hub does not count as a pull.
func (s *source) resolve(
	ctx context.Context, ref imagestore.Ref, store Store,
) (root oci.Descriptor, text []byte, err error) {
	name := cmp.Or(ref.Digest.String(), ref.Tag)
	_, missing := store.find(ref, s.options.Architectures)
	fetch := func(ctx context.Context, _ func()) error {
		if missing == nil {
			d, err := s.repo.Resolve(ctx, name)
			if err == nil {
				root = rootOf(ref, d)
				text, err = store.read(root)
			}
			if err == nil || s.requestedWait() > 0 { // otherwise GET has the manifest, or the reason
				return err
			}
		}
		d, body, err := s.repo.FetchReference(ctx, name)
		if err != nil {
			return err
		}
		defer body.Close()
		root = rootOf(ref, d)
		text, err = readVerified(body, root)
		return err
	}
	err = s.settleProtocol(func() error { return s.retry(ctx, fetch) })
	return root, text, err
}

// settleProtocol makes the first call to a registry. It repeats it in plain HTTP if one on the loopback has no TLS.
func (s *source) settleProtocol(call func() error) error {
	err := call()
	if errors.Is(err, http.ErrSchemeMismatch) && isLoopback(s.repo.Reference.Registry) {
		s.repo.PlainHTTP = true
		err = call()
	}
	return err
}

// rootOf describes what a reference names. A digest in the reference counts, whatever the registry has answered.
func rootOf(ref imagestore.Ref, d oci.Descriptor) oci.Descriptor {
	return oci.Descriptor{MediaType: d.MediaType, Digest: cmp.Or(ref.Digest, d.Digest), Size: d.Size}
}

func isLoopback(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	return name == "localhost" || net.ParseIP(name).IsLoopback()
}

// read fetches a manifest or a config.
func (s *source) read(ctx context.Context, d oci.Descriptor) (text []byte, err error) {
	err = s.retry(ctx, func(ctx context.Context, _ func()) error {
		body, err := s.repo.Fetch(ctx, d)
		if err != nil {
			return err
		}
		defer body.Close()
		text, err = readVerified(body, d)
		return err
	})
	return text, err
}

// copy writes a blob to w, and verifies it. After a broken connection it goes on where it was.
func (s *source) copy(ctx context.Context, d oci.Descriptor, w io.Writer) error {
	var done int64
	verifier := d.Digest.Verifier()
	err := s.retry(ctx, func(ctx context.Context, alive func()) error {
		body, err := s.repo.Fetch(ctx, d)
		if err != nil {
			return err
		}
		defer body.Close()
		if seeker, ok := body.(io.Seeker); ok && done > 0 {
			_, err = seeker.Seek(done, io.SeekStart)
		} else {
			_, err = io.CopyN(notifier(func(int) { alive() }), body, done)
		}
		if err != nil {
			return err
		}
		n, err := io.CopyN(io.MultiWriter(w, verifier, notifier(func(int) { alive() })), body, d.Size-done)
		if done += n; n > 0 && err != nil {
			return progressed{err}
		}
		return err
	})
	if err == nil && !verifier.Verified() {
		return wrongDigest(d)
	}
	return err
}

// A notifier is told the size of each write.
type notifier func(n int)

func (f notifier) Write(p []byte) (int, error) {
	f(len(p))
	return len(p), nil
}

// progressed marks an attempt that has failed after it had done some of the work.
type progressed struct{ error }

func (p progressed) Unwrap() error { return p.error }

// retry runs a request until it succeeds or has failed too often in a row. It cancels an attempt that does not call
// alive for a while. The library's own retries would cover neither of these for the body of an answer.
func (s *source) retry(ctx context.Context, attempt func(ctx context.Context, alive func()) error) error {
	backoff := retry.Backoff{First: s.pause, Max: 60 * s.pause}
	for failures := 1; ; failures++ {
		once, cancel := context.WithCancel(ctx)
		watchdog := time.AfterFunc(s.stall, cancel)
		err := attempt(once, func() { watchdog.Reset(s.stall) })
		stalled := once.Err() != nil
		watchdog.Stop()
		cancel()
		if _, ok := errors.AsType[progressed](err); ok {
			failures = 1
			backoff.Reset()
		}
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !isTransient(err):
			return s.explain(err)
		case stalled:
			err = fmt.Errorf("the registry has sent nothing for %v", s.stall)
		}
		if failures >= s.maxAttempts() {
			return fmt.Errorf("after %d attempts: %w", failures, s.explain(err))
		}
		wait := max(backoff.Next(), s.requestedWait())
		if wait > dc.MaxPullRetryAfter || s.hasFallback && wait > backoff.Max {
			return fmt.Errorf("try again in %v: %w", wait.Round(time.Minute), s.explain(err))
		}
		if wait >= noticedWait {
			s.options.warn(fmt.Sprintf("trying again in %v: %v", wait.Round(time.Second), s.explain(err)))
		}
		if !retry.Sleep(ctx, wait) {
			return context.Cause(ctx)
		}
	}
}

// noticedWait is the shortest wait of which the user is told.
const noticedWait = 5 * time.Second

// maxAttempts is low if a person waits for a registry that has never answered, since its address may be wrong.
func (s *source) maxAttempts() int {
	if !s.hasFallback && (s.options.Unattended || s.answered.Load()) {
		return dc.MaxLongPullAttempts
	}
	return dc.MaxPullAttempts
}

func isTransient(err error) bool {
	if answer, ok := errors.AsType[*errcode.ErrorResponse](err); ok {
		status := answer.StatusCode
		return status >= 500 || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout
	}
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return !lookup.IsNotFound
	}
	_, final := errors.AsType[permanent](err)
	_, local := errors.AsType[*fs.PathError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return !final && !local && !untrusted && !errors.Is(err, errdef.ErrNotFound) &&
		!errors.Is(err, auth.ErrBasicCredentialNotFound) && !errors.Is(err, http.ErrSchemeMismatch)
}

// ErrDenied is the error of a registry that wants other credentials.
var ErrDenied = errors.New("the registry denies access")

func (s *source) explain(err error) error {
	const usualCause = "the repository does not exist, or needs other credentials"
	answer, answered := errors.AsType[*errcode.ErrorResponse](err)
	switch {
	case answered && answer.StatusCode == http.StatusForbidden && len(answer.Errors) > 0:
		return fmt.Errorf("%w: %.160q", ErrDenied, answer.Errors[0].Message)
	case answered && answer.StatusCode == http.StatusUnauthorized && len(answer.Errors) > 0:
		return fmt.Errorf("%w: %s: %.100q", ErrDenied, usualCause, answer.Errors[0].Message)
	case errors.Is(err, auth.ErrBasicCredentialNotFound),
		answered && (answer.StatusCode == http.StatusUnauthorized || answer.StatusCode == http.StatusForbidden):
		return fmt.Errorf("%w: %s", ErrDenied, usualCause)
	case answered && len(answer.Errors) > 0:
		return fmt.Errorf("the registry answers with status %d: %.200q", answer.StatusCode, answer.Errors.Error())
	case answered:
		return fmt.Errorf("the registry answers with status %d", answer.StatusCode)
	case errors.Is(err, errdef.ErrNotFound):
		return errors.New("the registry does not have it; check the name and the tag")
	case errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("%w; use dcctl image %s --plain-http", http.ErrSchemeMismatch, s.verb)
	}
	if request, ok := errors.AsType[*url.Error](err); ok { // its URL may hold a token
		return request.Err
	}
	return err
}
