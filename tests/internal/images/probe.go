package images

import (
	"archive/tar"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// probeFiles has tests/internal/probe, and one file for each attribute that a layer can give.
func probeFiles(l *layer) {
	program, err := buildProbe()
	l.check(err)
	l.file("/etc/group", 0o644, "root:x:0:\nwheel:x:10:root,app\naudio:x:29:\napp:x:1000:\n")
	// CAP_CHOWN, permitted and effective, in version 2 of the format.
	mayChown := "\x01\x00\x00\x02\x01" + string(make([]byte, 15))
	for _, h := range []tar.Header{
		{Name: "/bin/probe", Mode: 0o755},
		{Name: "/layer/set-id", Mode: 0o6755, Gid: 10},
		{Name: "/layer/capable", Mode: 0o755, PAXRecords: map[string]string{"SCHILY.xattr.security.capability": mayChown}},
	} {
		l.add(h, program)
	}
	l.add(tar.Header{Name: "/layer/noted", Mode: 0o644, PAXRecords: map[string]string{"SCHILY.xattr.user.note": "a"}}, nil)
	l.add(tar.Header{Name: "/layer/same", Typeflag: tar.TypeLink, Mode: 0o644, Linkname: "layer/noted"}, nil)
	l.add(tar.Header{Name: "/layer/device", Typeflag: tar.TypeChar, Mode: 0o666, Devmajor: 1, Devminor: 3}, nil)
	l.dir("/scratch", 0o750, 0)
	l.dir("/volume", 0o1777, 0)
	l.dir("/tmp", 0o1777, 0)
	l.file("/tmp/kept", 0o644, "of the image")
	for _, top := range []string{"/layer", "/volume"} {
		l.dir(top+"/shared", 0o2777, 10)
		l.add(tar.Header{Name: top + "/shared/pipe", Typeflag: tar.TypeFifo, Mode: 0o620, Uid: 1000, Gid: 29}, nil)
		l.link(top+"/shared/link", "pipe")
	}
}

func buildProbe() ([]byte, error) {
	dir, err := os.MkdirTemp("", "probe")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", dir, "missingos/tests/internal/probe")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return os.ReadFile(filepath.Join(dir, "probe"))
}
