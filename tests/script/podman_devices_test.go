package script

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/images"
	"missingos/tests/need"
)

// standInSpec has the shape that nvidia-ctk writes, in the version that all releases of podman read.
const standInSpec = `cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/null}]}}
- name: "1"
  containerEdits:
    env: [OF_DEVICE=1]
    deviceNodes: [{path: /dev/nvidia1, hostPath: /dev/zero}, {path: /dev/dri/renderD129, hostPath: /dev/full}]
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [{path: /dev/nvidiactl, type: c, major: 1, minor: 3}]
  mounts:
  - {hostPath: DIR/lib, containerPath: /usr/lib/gpu/libcuda.so.9, options: [ro, nosuid, nodev, bind]}
  - {hostPath: DIR/conf, containerPath: /usr/share/gpu, options: [rw, nosuid, nodev, rbind]}
  hooks:
  - {hookName: createContainer, path: DIR/hook, args: [hook, libcuda.so.1], env: [OF_HOOK=1, "PATH=/usr/bin:/bin"]}
`

const standInHook = `#!/bin/sh -e
cd "$(jq -r .bundle)"; cd "$(jq -r .root.path config.json)"
ln -s libcuda.so.9 "usr/lib/gpu/$1"; env | grep ^OF_ > usr/lib/gpu/hook
`

const seeDevices = `stat -c '%n %F %t:%T' /dev/nvidia* /dev/dri/*; head -c 3 /dev/nvidia1 | wc -c
env | grep -e ^OF_ -e ^NVIDIA | sort; cat /usr/lib/gpu/libcuda.so.1 /usr/lib/gpu/hook; ls /usr/share/gpu
awk '/\/gpu/ { top[$2] = $4 } END { for (m in top) print m, top[m] }' /proc/mounts | cut -d, -f1-3 | sort`

// TestDevicesBesidePodman gives both one spec, and compares what a container sees.
func TestDevicesBesidePodman(t *testing.T) {
	need.Program(t, "runc", "podman", "busybox", "jq", "unshare")
	if ok, err := condition("images"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for images (%v)", err))
	}
	t.Parallel()
	c, specs := onDisk.newCluster(t, binaries.Real, time.Minute), t.TempDir()
	c.Env = append(c.Env, "DCD_CDI_DIR="+specs)
	c.start(t)
	p := newProbeRun(t, c)
	images.Write(t, "base", p.dir+"/base", images.Options{})
	p.run("cp", "-r", "base", c.Mount(1)+"/data/")
	for _, file := range [][2]string{
		{p.dir + "/lib", "lib\n"},
		{p.dir + "/hook", standInHook},
		{p.dir + "/conf/see", seeDevices},
		{specs + "/nvidia.yaml", strings.ReplaceAll(standInSpec, "DIR", p.dir)},
	} {
		if err := os.WriteFile(file[0], []byte(file[1]), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	// Older releases of podman read only the default directories, so it gets a /run of its own.
	theirs := p.run("unshare", "--mount", "sh", "-ec", `mount -t tmpfs run /run; mkdir /run/cdi; cp "$0"/* /run/cdi
		podman --root "$PWD/root" --runroot "$PWD/run" --tmpdir "$PWD/tmp" run -q --rm -e OF_USER=1 \
			-e NVIDIA_VISIBLE_DEVICES=all --device nvidia.com/gpu=1 oci:base sh /usr/share/gpu/see`, specs)
	if !strings.Contains(theirs, "lib\nOF_HOOK=1\n") {
		t.Fatal("podman has not used the spec:", theirs)
	}
	for i, keys := range []string{"image: /dc/data/base, docker: true,", "image: /dc/data/base,", ""} {
		ours := c.shell(t, fmt.Sprintf(`echo '{name: j%d, %s devices: [nvidia.com/gpu=1], command: [sh, /usr/share/gpu/see],
			env: {OF_USER: 1, NVIDIA_VISIBLE_DEVICES: all}}' > jobs/new; cat jobs/j%[1]d/wait > /dev/null || true
			cat jobs/j%[1]d/why; sed 's/^0| //' jobs/j%[1]d/log`, i, keys))
		if ours != strings.TrimSpace(theirs) {
			t.Errorf("with %q:\n%s\nunder podman:\n%s", keys, ours, theirs)
		}
	}
}
