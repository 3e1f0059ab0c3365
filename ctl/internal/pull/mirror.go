package pull

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"strings"

	"missingos/srv/dc/imagestore"
)

const dockerHub = "docker.io"

// An origin is a repository from which an image may be pulled.
type origin struct {
	host, name  string
	plainHTTP   bool
	hasFallback bool // so a failure is not worth a long wait
}

// fetch downloads an image from its registry. For one of Docker Hub, the mirror is asked first.
func (s Store) fetch(ctx context.Context, ref imagestore.Ref, o *Options) (*Image, error) {
	host, name, _ := strings.Cut(ref.Name, "/")
	if host != dockerHub || o.Mirror == "" {
		return s.fetchFrom(ctx, origin{host: host, name: name, plainHTTP: o.PlainHTTP}, ref, o)
	}
	u, only, err := parseMirror(o.Mirror)
	if err != nil {
		return nil, err
	}
	mirror := origin{
		host: u.Host, name: path.Join(strings.Trim(u.Path, "/"), name), plainHTTP: u.Scheme == "http",
		hasFallback: !only,
	}
	img, mirrorErr := s.fetchFrom(ctx, mirror, ref, o)
	if mirrorErr == nil || only || ctx.Err() != nil || errors.Is(mirrorErr, ErrDenied) {
		return img, mirrorErr
	}
	o.warn("asking Docker Hub, since the mirror has failed: " + mirrorErr.Error())
	if img, err = s.fetchFrom(ctx, origin{host: cmp.Or(o.hub, host), name: name}, ref, o); err != nil {
		return nil, fmt.Errorf("the mirror: %w; Docker Hub: %w", mirrorErr, err)
	}
	return img, nil
}

func (s Store) fetchFrom(ctx context.Context, at origin, ref imagestore.Ref, o *Options) (*Image, error) {
	from, err := newSource(at, o)
	if err != nil {
		return nil, err
	}
	defer from.transport.CloseIdleConnections()
	return (&download{store: s, from: from, options: o}).run(ctx, ref)
}

// parseMirror reads URL or URL#only. Release 0.13 ignores the fragment, so it can be added before an upgrade.
func parseMirror(text string) (u *url.URL, only bool, err error) {
	address, only := strings.CutSuffix(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), "#only")
	u, err = url.Parse(strings.TrimSpace(address))
	if err == nil && u.Host != "" && u.Fragment == "" && (u.Scheme == "http" || u.Scheme == "https") {
		return u, only, nil
	}
	return nil, false, fmt.Errorf(
		"the mirror %.80q is not a URL such as https://mirror.example, which #only may follow", text)
}
