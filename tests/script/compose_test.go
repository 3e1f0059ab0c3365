package script

import (
	"fmt"
	"os"
	"testing"
	"time"

	"missingos/tests/internal/images"
	"missingos/tests/internal/registry"
	"missingos/tests/need"
)

func TestComposeGuide(t *testing.T) {
	need.Program(t, "runc", "curl", "openssl", "busybox", "nginx", "redis-server", "pg_ctlcluster", registry.Program)
	if ok, err := condition("images"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for images (%v)", err))
	}
	t.Parallel()
	c := up(t, 3*time.Minute)
	hub := registry.Start(t, registry.Token)
	for name, reference := range map[string]string{
		"base": "busybox:latest", "nginx": "nginx:alpine", "postgres": "postgres:17-alpine", "redis": "redis:7-alpine",
	} {
		layout := t.TempDir()
		images.Write(t, name, layout, images.Options{})
		hub.Push(t, layout, "library/"+reference)
	}
	followGuide(t, c, "../../docs/compose.md", "REGISTRY="+hub.Host+"/library", "DOCKER_CONFIG="+t.TempDir())
}
