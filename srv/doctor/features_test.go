package doctor

import (
	"os"
	"strings"
	"testing"
)

func TestEachMissingFeatureIsNamed(t *testing.T) {
	for want, spoil := range map[string]func(*features){
		"seccomp":           func(f *features) { f.seccomp = false },
		"overlayfs":         func(f *features) { f.overlay = false },
		"O_TMPFILE":         func(f *features) { f.fuseTmpfile = false },
		"shared mappings":   func(f *features) { f.fuseDirectMmap = false },
		"FOPEN_NOFLUSH":     func(f *features) { f.fuseNoFlush, f.fuseDirectMmap = false, false },
		"pidfs":             func(f *features) { f.pidfs = false },
		"Landlock,":         func(f *features) { f.landlock = 0 },
		"Landlock for sock": func(f *features) { f.landlock = 2 },
		"Landlock for Unix": func(f *features) { f.landlock = 6 },
	} {
		kernel, nodes := features{true, true, true, true, true, true, 9}, healthy(2)
		spoil(&kernel)
		nodes[1].KernelGaps = kernel.gaps()
		got := faults(t, JudgeMachines(nodes)...)
		if !strings.HasPrefix(got, "warning features [n2] the kernel lacks "+want) || strings.Contains(got, "\n") {
			t.Errorf("without %s: got %s", want, got)
		}
	}
}

func TestFailedTrialsAndUnfollowedAutomountsAreNamed(t *testing.T) {
	nodes := healthy(2)
	nodes[0].TrialGaps, nodes[1].Automounts = []string{"it has failed; repair it"}, []string{"/cvmfs", "/home"}
	got := faults(t, JudgeMachines(nodes)...)
	for _, want := range []string{"warning trials [n1] it has failed", "automounts [n2]", "at /cvmfs, /home after"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}

func TestRootProbesFUSEWhateverTheKernelIsCalled(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("it needs root")
	}
	minor, _, err := fuseOffer()
	if err != nil || minor < 31 {
		t.Fatalf("got the protocol 7.%d, %v", minor, err)
	}
	if f := probeFeatures("2.6.0"); f.fuseDirectMmap != (minor >= 39) {
		t.Errorf("with the protocol 7.%d: got %+v", minor, f)
	}
}
