package doctor

import (
	"testing"

	"missingos/srv/doctor/doctorpb"
)

func TestAnUntestedFilesystemIsNamed(t *testing.T) {
	nodes := healthy(2)
	nodes[0].Filesystems = []*doctorpb.Filesystem{{Type: "ext4"}, {Type: "xfs"}, {Type: "btrfs"}}
	nodes[1].Filesystems = Filesystems("/proc/self", "/proc/missing")
	const want = "warning filesystems [n2] /proc/self is on proc, which is untested"
	if got := faults(t, JudgeMachines(nodes)...); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
