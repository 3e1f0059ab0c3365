package pull

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
	"oras.land/oras-go/v2/registry/remote/auth"

	"missingos/srv/dc/imagestore"
)

// An upload is one push.
type upload struct {
	*Export
	to *source

	mu         sync.Mutex
	done, sent int64 // bytes; done includes the blobs that the registry had
}

// Push copies the image to a registry, and gives it the target's tag last, so a push that fails changes no tag. Of the
// options it uses PlainHTTP, Credentials, Mirror, Warn and Progress. It returns the bytes that the registry lacked.
func (e *Export) Push(ctx context.Context, target imagestore.Ref, o Options) (sentBytes int64, _ error) {
	if target.Digest != "" && target.Digest != e.Digest {
		return 0, fmt.Errorf("the copy would have the digest %s; name a target with a tag and no digest", e.Digest)
	}
	host, name, _ := strings.Cut(target.Name, "/")
	if host == dockerHub {
		if _, only, _ := parseMirror(o.Mirror); only {
			return 0, errors.New("this cluster does not use Docker Hub; name a target with a registry, such as " +
				"registry.example/shop/web:2")
		}
		host = cmp.Or(o.hub, host)
	}
	to, err := newSource(origin{host: host, name: name, plainHTTP: o.PlainHTTP}, &o)
	if err != nil {
		return 0, err
	}
	defer to.transport.CloseIdleConnections()
	to.verb = "push"
	_ = to.repo.SetReferrersCapability(true) // so that the library adds no index of referrers; it is a new repository
	u := &upload{Export: e, to: to}
	err = u.run(auth.AppendRepositoryScope(ctx, to.repo.Reference, auth.ActionPull, auth.ActionPush), target.Tag)
	return u.sent, err
}

func (u *upload) run(ctx context.Context, tag string) error {
	err := u.to.settleProtocol(func() error { return u.blob(ctx, u.blobs[0]) })
	if err != nil {
		return err
	}
	group, sending := errgroup.WithContext(ctx)
	group.SetLimit(parallelLayers)
	for _, d := range u.blobs[1:] {
		group.Go(func() error { return u.blob(sending, d) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	for _, m := range u.manifests {
		name := m.Digest.String()
		if m.Digest == u.Digest {
			name = cmp.Or(tag, name)
		}
		err := u.to.retry(ctx, func(ctx context.Context, _ func()) error {
			return u.to.repo.PushReference(ctx, m.Descriptor, bytes.NewReader(m.text), name)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// blob sends one unless the registry has it. After a broken connection it begins again.
func (u *upload) blob(ctx context.Context, d oci.Descriptor) error {
	var counted int64 // of this blob in u.done; guarded by u.mu, since a request may read its body after it has ended
	count := func(nowBytes int64) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if nowBytes > counted {
			u.done, counted = u.done+nowBytes-counted, nowBytes
			if u.to.options.Progress != nil {
				u.to.options.Progress(u.done, u.SizeBytes)
			}
		}
	}
	lacked := false
	err := u.to.retry(ctx, func(ctx context.Context, alive func()) error {
		if exists, err := u.to.repo.Blobs().Exists(ctx, d); exists || err != nil {
			return err
		}
		lacked = true
		var read int64
		content, err := u.store.openVerified(ctx, d, func(n int) {
			alive()
			read += int64(n)
			count(read)
		})
		if err != nil {
			return err
		}
		defer content.Close()
		return u.to.repo.Blobs().Push(ctx, d, content)
	})
	if err != nil {
		return err
	}
	count(d.Size)
	u.mu.Lock()
	defer u.mu.Unlock()
	if lacked {
		u.sent += d.Size
	}
	return nil
}
