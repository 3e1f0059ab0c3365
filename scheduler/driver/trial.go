package driver

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// The runtime gets no cgroup of its own, and for most images no pid namespace. runc has announced that it will refuse
// that. A trial container finds out whether the installed runtime does, so that tasks go to other nodes.

const (
	trialDir     = "trial"
	trialProgram = "/bin/true"
	trialTimeout = time.Minute
	// trialEvery is how often the runtime's file is checked for an update, and a failed trial is repeated.
	trialEvery = time.Minute
	// trialDelay holds outside a systemd unit, where many daemons live only for a test or a demonstration.
	trialDelay = 10 * time.Minute
)

// A runtimeTrial is what the trials have found. The runtime counts as working until one fails.
type runtimeTrial struct {
	mu      sync.Mutex
	due     time.Time
	running chan struct{} // closed at its end; nil between trials
	passed  unix.Timespec // the ctime of the runtime's file, if the last trial has passed
	fault   string
	closed  bool
}

// WhyNoImages tells why this node's sandboxes cannot have images, as "fault; advice", or is empty. It tries a runtime
// that has not passed yet, and gives the earlier result if ctx ends first.
func (d *Driver) WhyNoImages(ctx context.Context) string {
	if d.runtime == nil {
		return "there is no runtime; install runc, or crun if all cgroups are v2, and restart dcd"
	}
	d.trial.mu.Lock()
	d.beginTrialLocked()
	running := d.trial.running
	d.trial.mu.Unlock()
	if running != nil {
		select {
		case <-running:
		case <-ctx.Done():
		}
	}
	if fault := d.runtimeFault(); fault != "" {
		return "a trial container has failed: " + strings.ReplaceAll(fault, "; ", ", ") +
			"; install another version of " + filepath.Base(d.runtime[0])
	}
	return ""
}

// runtimeFault is the last trial's result. It begins the next if that is due, and does not block.
func (d *Driver) runtimeFault() string {
	d.trial.mu.Lock()
	defer d.trial.mu.Unlock()
	if time.Now().After(d.trial.due) {
		d.beginTrialLocked()
	}
	return d.trial.fault
}

func (d *Driver) beginTrialLocked() {
	t := &d.trial
	t.due = time.Now().Add(trialEvery)
	var file unix.Stat_t
	if t.closed || t.running != nil || unix.Stat(d.runtime[0], &file) == nil && file.Ctim == t.passed {
		return
	}
	t.running = make(chan struct{})
	d.follows.Go(func() {
		fault, err := d.tryRuntime()
		if fault != "" { // a single failure must not take the tasks of system jobs off this node
			fault, err = d.tryRuntime()
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		switch {
		case err != nil:
			d.cfg.Log.Debug("cannot try the runtime of images", "err", err)
		case fault == "":
			d.cfg.Log.Info("a trial container has run", "runtime", d.runtime[0])
			t.fault, t.passed = "", file.Ctim
		default:
			if t.fault == "" {
				d.cfg.Log.Error("images cannot run, because a trial container has failed", "err", fault)
			}
			t.fault, t.passed = fault, unix.Timespec{}
		}
		close(t.running)
		t.running = nil
	})
}

func (t *runtimeTrial) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
}

// tryRuntime runs a task with an image, and returns the runtime's fault. An error says nothing about the runtime. The
// task has a driver of its own, so that nobody takes it for one of the node's.
func (d *Driver) tryRuntime() (fault string, _ error) {
	dir := filepath.Join(d.cfg.Dir, trialDir)
	program := filepath.Join(dir, "root", trialProgram)
	defer os.RemoveAll(dir)
	// The image has an empty file in the program's place, or the shim would report any failure as a missing command.
	err := errors.Join(unix.Access(trialProgram, unix.X_OK), os.RemoveAll(dir),
		os.MkdirAll(filepath.Dir(program), 0o755), os.WriteFile(program, nil, 0o755))
	if err != nil {
		return "", err
	}
	own, err := New(Config{Dir: dir, Shim: d.cfg.Shim, Cgroup: d.cfg.Cgroup})
	if err != nil {
		return "", err
	}
	defer own.Close()
	own.cfg.Data = func(context.Context, *work.Owner) fs.FS { return os.DirFS(dir) }
	own.runtime, own.appArmorProfile = d.runtime, d.appArmorProfile
	p, err := own.startTrial()
	if err != nil {
		return "", err
	}
	p.Order(shim.Order{Deadline: shim.Now() + trialTimeout})
	select {
	case <-p.Done():
	case <-d.closing:
	case <-time.After(trialTimeout):
	}
	p.Abort()
	<-p.Done()
	switch exit := p.Exit(); {
	case exit.Cause == shim.Itself && exit.Code == 0:
		return "", nil
	case exit.Cause == shim.Failed && strings.Contains(exit.Reason, filepath.Base(d.runtime[0])+":"):
		return exit.Reason, nil
	default:
		return "", errors.New(exit.Reason)
	}
}

// startTrial is Start, with the host's programs in the image.
func (d *Driver) startTrial() (*Process, error) {
	text := []byte("{image: " + jobspec.DataPath + "root, command: [" + trialProgram + "]}")
	spec, err := jobspec.Parse(text)
	if err != nil {
		return nil, err
	}
	t := &Task{Attempt: &work.Attempt{Number: 1}, Owner: &work.Owner{}, Text: text, Spec: spec, Format013: true}
	p := d.newProcess(t.Attempt.Name())
	d.group.child(p.name).destroy() // what a crash has left
	err = os.Mkdir(p.dir, 0o700)
	if err == nil {
		err = p.prepare(context.Background(), t)
	}
	if err == nil {
		err = mountHostPrograms(p.path(shim.BundleDir + "/config.json"))
	}
	if err == nil {
		err = p.spawn()
	}
	if err != nil {
		p.Group.destroy()
		return nil, err
	}
	return p, nil
}

func mountHostPrograms(configFile string) error {
	var config specs.Spec
	if err := readJSON(configFile, &config); err != nil {
		return err
	}
	for _, dir := range []string{"/bin", "/lib", "/lib64", "/usr"} {
		if source, err := filepath.EvalSymlinks(dir); err == nil {
			config.Mounts = append(config.Mounts, specs.Mount{
				Destination: dir, Type: "bind", Source: source, Options: []string{"rbind", "ro", "nosuid", "nodev"},
			})
		}
	}
	return writeJSON(configFile, &config)
}
