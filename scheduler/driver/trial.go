package driver

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// A node offers only what it has tried (docs/design/packaging.md#trials). This file has when each ability is tried, and
// what has been found. trial_task.go has the trials themselves.

const (
	// trialEvery is how often the programs are checked for an update, and a trial that has not passed is repeated.
	trialEvery = time.Minute
	// trialPause separates the two tries of one that fails.
	trialPause = 250 * time.Millisecond
	// firstTrialsWait is the longest that the trials delay a node's start. Those that hang say nothing.
	firstTrialsWait = 15 * time.Second
	// resultsFile, in trialDir, has the faults that the last daemon has found.
	resultsFile = "results"
)

// An ability is what a trial is about. Its value is how the log and the doctor name that trial.
type ability string

const (
	sandboxes     ability = "sandbox"
	rootSandboxes ability = "sandbox of root"
	images        ability = "container"
	disks         ability = "disk"
	nesting       ability = "nested container"
	builds        ability = "build"
)

// A trial finds out whether the node has an ability.
type trial struct {
	of      ability
	applies func() bool
	// files are what the result depends on, beside the shim. A trial that has passed is repeated when one changes.
	files func() []string
	// run returns why the ability is missing. An error says nothing about that.
	run func() (fault string, _ error)
}

// allTrials lists each after those whose abilities it needs.
func (d *Driver) allTrials() []trial {
	works := func(a ability) bool { return d.sandbox && d.lastFault(a) == "" }
	hasDisks := func() bool { return works(sandboxes) && d.lackForDisks() == "" }
	nests := func() bool { return works(sandboxes) && d.nests() }
	builder := func() []string {
		programs, _ := d.findBuilder() // without them the trial does not apply
		return slices.Sorted(maps.Values(programs))
	}
	return []trial{
		{sandboxes, func() bool { return d.sandbox }, noFiles, d.trySandbox},
		{rootSandboxes, func() bool { return works(sandboxes) }, noFiles, d.tryRootSandbox},
		{images, func() bool { return works(sandboxes) && d.runtime != nil }, d.runtimeFiles, d.tryRuntime},
		{disks, hasDisks, diskFiles, d.tryDisk},
		{nesting, nests, func() []string { return nestingSysctls }, d.tryNesting},
		{builds, func() bool { return d.nests() && d.lackForBuilds() == "" }, builder, d.tryBuild},
	}
}

func noFiles() []string { return nil }

func (d *Driver) runtimeFiles() []string { return d.runtime[:1] }

func diskFiles() []string {
	mke2fs, _ := mounter.FindProgram("mke2fs") // without it the trial does not apply
	return []string{mke2fs}
}

// trials is the state of a node's trials. They run in rounds, one at a time.
type trials struct {
	mu      sync.Mutex
	due     time.Time
	running chan struct{} // closed at the end of a round; nil between rounds
	settled chan struct{} // closed when the first round has ended
	closed  bool
	results map[ability]trialResult
}

// A trialResult is the last one of an ability. A trial that ends with an error keeps the earlier fault.
type trialResult struct {
	passed string // the versions of its files, if it has passed
	fault  string
	err    error
}

// lastTrials is resultsFile. It has an entry, which may be empty, for each trial that was made.
type lastTrials struct {
	Boot   string
	Faults map[ability]string
}

// BeginTrials comes before Recover, and returns when [Driver.Labels] can be believed. After a restart that is at once:
// what the last daemon has found in this boot holds until the trials have run again. It never waits while the lease of
// a running task is running out.
func (d *Driver) BeginTrials() {
	var saved lastTrials
	if readJSON(filepath.Join(d.cfg.Dir, trialDir, resultsFile), &saved) != nil || saved.Boot != d.boot {
		saved = lastTrials{}
	}
	known := true
	for _, one := range d.allTrials() {
		if one.applies() {
			fault, tried := saved.Faults[one.of]
			known = known && tried
			d.setTrialResult(one.of, trialResult{fault: fault})
		}
	}
	d.beginTrials(true)
	if !known && !d.metSurvivors {
		d.awaitFirstTrials(d.life)
	}
}

// awaitFirstTrials does not wait if none has begun.
func (d *Driver) awaitFirstTrials(ctx context.Context) {
	d.trials.mu.Lock()
	settled := d.trials.settled
	d.trials.mu.Unlock()
	if settled == nil {
		return
	}
	select {
	case <-settled:
	case <-ctx.Done():
	case <-time.After(firstTrialsWait):
	}
}

func (d *Driver) saveTrials() {
	saved := lastTrials{Boot: d.boot, Faults: map[ability]string{}}
	for _, one := range d.allTrials() {
		if r := d.trialResult(one.of); r.passed != "" || r.fault != "" {
			saved.Faults[one.of] = r.fault
		}
	}
	_ = writeJSON(filepath.Join(d.cfg.Dir, trialDir, resultsFile), saved) // or the next daemon waits for its own
}

// awaitTrials repeats those that have not passed, and waits for them until ctx ends.
func (d *Driver) awaitTrials(ctx context.Context) {
	if running := d.beginTrials(true); running != nil {
		select {
		case <-running:
		case <-ctx.Done():
		}
	}
}

// beginTrials begins a round if one is due or wanted now. It returns the one that is running, or nil.
func (d *Driver) beginTrials(now bool) <-chan struct{} {
	t := &d.trials
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.running != nil || !now && time.Now().Before(t.due) {
		return t.running
	}
	t.running = make(chan struct{})
	if t.settled == nil {
		t.settled = t.running
	}
	d.follows.Go(func() {
		made := false
		for _, one := range d.allTrials() {
			made = d.runTrial(one) || made
		}
		if made && d.life.Err() == nil {
			d.saveTrials()
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		close(t.running)
		t.running, t.due = nil, time.Now().Add(trialEvery)
	})
	return t.running
}

// runTrial tells whether it has made the trial. It does not if that has passed with the present files.
func (d *Driver) runTrial(one trial) (made bool) {
	if !one.applies() {
		d.setTrialResult(one.of, trialResult{})
		return false
	}
	was, versions := d.trialResult(one.of), versionsOf(append([]string{d.cfg.Shim[0]}, one.files()...))
	if versions == was.passed || d.life.Err() != nil {
		return false
	}
	var now trialResult
	now.fault, now.err = one.run()
	if now.fault != "" && retry.Sleep(d.life, trialPause) { // a single failure must not stop the tasks of system jobs
		now.fault, now.err = one.run()
	}
	switch {
	case d.life.Err() != nil:
		return false
	case now.err != nil:
		if now.fault = was.fault; was.err == nil {
			d.cfg.Log.Warn("cannot make a trial", "of", one.of, "err", now.err)
		}
	case now.fault == "":
		d.cfg.Log.Info("a trial " + string(one.of) + " has run")
		now.passed = versions
	case was.fault == "":
		d.cfg.Log.Error("a trial "+string(one.of)+" has failed, so the node offers none", "err", now.fault)
	}
	d.setTrialResult(one.of, now)
	return true
}

func (d *Driver) setTrialResult(a ability, r trialResult) {
	d.trials.mu.Lock()
	defer d.trials.mu.Unlock()
	d.trials.results[a] = r
}

// versionsOf returns a text that changes with any of the files. A sysctl has no useful time, so its value counts.
func versionsOf(files []string) (versions string) {
	for _, name := range files {
		var st unix.Stat_t
		if strings.HasPrefix(name, sysctlDir) {
			versions += readSysctl(name)
		} else if unix.Stat(name, &st) == nil {
			versions += fmt.Sprint(st.Ino, st.Ctim)
		}
		versions += name + "\n"
	}
	return versions
}

const sysctlDir = "/proc/sys/"

// readSysctl returns "" for one that the kernel does not have.
func readSysctl(file string) string {
	value, _ := os.ReadFile(file)
	return strings.TrimSpace(string(value))
}

func (d *Driver) trialResult(a ability) trialResult {
	d.trials.mu.Lock()
	defer d.trials.mu.Unlock()
	return d.trials.results[a]
}

func (d *Driver) lastFault(a ability) string { return d.trialResult(a).fault }

// failure is the last trial's fault as "fault; advice", or is empty.
func (d *Driver) failure(a ability, advice string) string {
	fault := d.lastFault(a)
	if fault == "" {
		return ""
	}
	return "a trial " + string(a) + " has failed: " + strings.ReplaceAll(fault, "; ", ", ") + "; " + advice
}

// WhyNoImages tells why this node's sandboxes cannot have images, as "fault; advice", or is empty. It repeats the
// trials that have not passed, and gives the earlier result if ctx ends first.
func (d *Driver) WhyNoImages(ctx context.Context) string {
	d.awaitTrials(ctx)
	if d.runtime == nil {
		return "there is no runtime; install runc, or crun if all cgroups are v2, and restart dcd"
	}
	return d.failure(images, "install another version of "+filepath.Base(d.runtime[0]))
}

// TrialGaps lists the trials of sandboxes and nested containers that have failed, and all that could not be made. Each
// entry has the form "fault; advice".
func (d *Driver) TrialGaps() (gaps []string) {
	d.trials.mu.Lock()
	if settled := d.trials.settled; d.sandbox && settled != nil && !chans.Closed(settled) {
		gaps = append(gaps, "the node has not ended its first trials; run the doctor again in a minute")
	}
	d.trials.mu.Unlock()
	const allow = "let the daemon mount and use seccomp, which a container, SELinux or AppArmor can forbid, " +
		"and read dmesg"
	if why := d.failure(sandboxes, allow); why != "" {
		gaps = append(gaps, "only tasks with host: true can run, because "+why)
	}
	if why := d.failure(rootSandboxes, allow); why != "" {
		gaps = append(gaps, "root's tasks without an image cannot have a sandbox, because "+why)
	}
	if why := d.whyNoNesting(); why != "" {
		gaps = append(gaps, "tasks cannot make user namespaces, because "+why)
	}
	for _, one := range d.allTrials() {
		if err := d.trialResult(one.of).err; err != nil {
			gaps = append(gaps, fmt.Sprintf("a trial %s could not be made, so the node may offer what does not work: "+
				"%s; remove that cause, and the node tries again within a minute",
				one.of, strings.ReplaceAll(err.Error(), "; ", ", ")))
		}
	}
	return gaps
}

func (t *trials) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
}
