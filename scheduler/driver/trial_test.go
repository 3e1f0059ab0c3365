package driver

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/tests/need"
)

func TestARuntimeThatFailsItsTrialTakesTheLabelOfImagesAway(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		label := func() string { return r.Labels()[jobspec.ImagesLabel] }
		installed := r.runtime
		for _, broken := range []string{"/bin/false", "/bin/removed-runtime"} {
			r.runtime, r.trials.due = []string{broken}, time.Time{}
			r.until("without the label", func() bool { return label() == "false" })
			if why := r.WhyNoImages(r.Context()); !strings.Contains(why, filepath.Base(broken)+":") {
				r.Errorf("with %s: got %q", broken, why)
			}
			r.runtime = installed
			if why := r.WhyNoImages(r.Context()); why != "" || label() != "true" {
				_, err := r.tryRuntime()
				r.Fatalf("with %s: got %q and the label %s (%v)", installed[0], why, label(), err)
			}
		}
		if _, err := os.Stat(filepath.Join(r.cfg.Dir, trialTaskDir)); err == nil {
			r.Error("the trial has left its directory")
		}
	})
}

// tried returns the labels after a round of trials.
func (r *rig) tried() map[string]string {
	r.awaitTrials(r.Context())
	return r.Labels()
}

func TestANodeWhoseSandboxesFailOffersNothingThatNeedsOne(t *testing.T) {
	need.Program(t, "setpriv")
	ways(t, boxed, func(r *rig) {
		self, err := os.Executable()
		link := filepath.Join(r.TempDir(), "dc-shim")
		r.check(cmp.Or(err, os.Symlink(self, link)))
		working := r.cfg.Shim
		r.restart(func() {
			r.cfg.NestedContainers, r.cfg.Shim = true, []string{"/usr/bin/setpriv", "--bounding-set", "-mknod", link}
		})
		labels := r.tried()
		for label, want := range map[string]string{
			jobspec.SandboxLabel: "false", jobspec.ImagesLabel: "false", jobspec.DisksLabel: "false",
			jobspec.NestedLabel: "false", jobspec.BuildahLabel: "", jobspec.HostOnlyLabel: "true",
		} {
			if labels[label] != want {
				r.Errorf("the label %s is %q", label, labels[label])
			}
		}
		if gaps := r.TrialGaps(); len(gaps) != 1 || !strings.Contains(gaps[0], "mknod /dev/null: operation not") {
			r.Errorf("got %q", gaps)
		}

		r.restart(func() {})
		if r.BeginTrials(); r.Labels()[jobspec.SandboxLabel] != "false" {
			r.Error("the next daemon offers sandboxes before it has tried one")
		}
		r.tried()

		r.cfg.Shim = working
		labels = r.tried()
		if labels[jobspec.SandboxLabel] != "true" || labels[jobspec.NestedLabel] != "true" ||
			labels[jobspec.HostOnlyLabel] != "" || r.TrialGaps() != nil {
			r.Errorf("after the repair: got %v and %q", labels, r.TrialGaps())
		}
	})
}

func TestATrialThatCannotBeMadeTakesNoLabelAway(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.restart(func() { r.cfg.Shim = []string{"/bin/false"} }) // as one of an earlier release
		labels, gaps := r.tried(), r.TrialGaps()
		if labels[jobspec.SandboxLabel] != "true" || len(gaps) == 0 || !strings.Contains(gaps[0], "could not be made") {
			r.Errorf("got %v and %q", labels, gaps)
		}
	})
}

func TestAShortageOfProcessesIsNoFaultOfTheHost(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		fault, err := r.try(trialTask{spec: plainTrial, owner: trialUser, amend: func(p *Process) error {
			pids := cmp.Or(p.Group.V1["pids"], p.Group.V2)
			if set(pids, "pids.max", 1) != nil {
				r.Skip("this machine cannot limit processes")
			}
			p.Command = []string{"/usr/bin/timeout", "9", trialProgram}
			return nil
		}})
		if fault != "" || err == nil {
			r.Errorf("got the fault %q and the error %v", fault, err)
		}
	})
}

func TestATrialThatHasPassedIsRepeatedOnlyAfterAnUpdate(t *testing.T) {
	ways(t, boxed, func(r *rig) {
		r.tried()
		program, runs := filepath.Join(r.TempDir(), "program"), 0
		counted := trial{
			of: builds, applies: func() bool { return true }, files: func() []string { return []string{program} },
			run: func() (string, error) { runs++; return "", nil },
		}
		r.runTrial(counted)
		r.runTrial(counted)
		r.check(os.WriteFile(program, nil, 0o755))
		if r.runTrial(counted); runs != 2 {
			r.Errorf("it has run %d times", runs)
		}
	})
}

func TestTheAdviceOnNestedContainersFitsTheHost(t *testing.T) {
	for want, sysctls := range map[string]map[string]string{
		"user.max_user_namespaces":   {maxNamespacesSysctl: "0", ubuntuSysctl: "1"},
		"unprivileged_userns_clone":  {maxNamespacesSysctl: "9", debianSysctl: "0"},
		"install the package apparm": {debianSysctl: "1", ubuntuSysctl: "1"},
		"SELinux":                    {ubuntuSysctl: "0"},
	} {
		if got := nestingAdvice(func(file string) string { return sysctls[file] }); !strings.Contains(got, want) {
			t.Errorf("with %v: got %q", sysctls, got)
		}
	}
}

func TestTheTrialOfAnImageNeedsNoReserve(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		small := r.TempDir()
		r.check(unix.Mount("small", small, "tmpfs", 0, "size=16m"))
		r.Cleanup(func() { r.check(unix.Unmount(small, unix.MNT_DETACH)) })
		r.restart(func() { r.cfg.Dir = small })
		if fault, err := r.tryRuntime(); fault != "" || err != nil {
			r.Errorf("got the fault %q and the error %v", fault, err)
		}
	})
}
