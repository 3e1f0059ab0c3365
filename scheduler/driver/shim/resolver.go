package shim

import (
	"os"
	"path/filepath"
	"strings"
)

// ResolverPath is the file that Brief.Resolver replaces.
const ResolverPath = "/etc/resolv.conf"

// resolver gives the sandbox text as its resolv.conf or, if that is nil, the host's. The host's is often a link into
// /run, which the sandbox does not share. If the host has none, there is nothing to mount on.
func (b *builder) resolver(text []byte) {
	real, err := filepath.EvalSymlinks(ResolverPath)
	switch {
	case err != nil:
	case strings.HasPrefix(real, "/run/"):
		if text == nil {
			text, _ = os.ReadFile(real)
		}
		b.do("mkdir", real, func() error { return os.MkdirAll(root+filepath.Dir(real), 0o755) })
		b.do("copy", real, func() error { return os.WriteFile(root+real, text, 0o644) })
	case text != nil:
		const ours = site + "/resolv.conf"
		b.do("write", ResolverPath, func() error { return os.WriteFile(ours, text, 0o644) })
		b.bind(ours, root+real)
	}
}
