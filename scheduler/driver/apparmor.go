package driver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"missingos/scheduler/driver/internal/mounter"
)

// A profile is one of AppArmor, which the daemon loads itself.
type profile struct{ name, text string }

// When a process without a profile runs a program, AppArmor attaches the profile for that path, also inside an image.
// So images get a profile that allows everything. Its rule "file" makes the programs that they run inherit it.
var imageProfile = profile{"dc-image", `profile dc-image flags=(attach_disconnected,mediate_deleted) {
	file, network, unix, dbus, capability, signal, ptrace, mount, umount, pivot_root,
}
`}

// Ubuntu denies every capability in a user namespace that a process without a profile has made. This profile lifts
// that, and changes nothing else. It names no program, so only those get it whom the shim gives it.
var nestingProfile = profile{"dc-nested", `abi <abi/4.0>,
profile dc-nested flags=(unconfined) {
	userns,
}
`}

const (
	loadedProfilesFile = "/sys/kernel/security/apparmor/profiles"
	parserTimeout      = 30 * time.Second
)

func hasAppArmor() bool {
	_, err := os.Stat(loadedProfilesFile)
	return err == nil
}

// setUpAppArmor does nothing on a host without AppArmor.
func (d *Driver) setUpAppArmor() {
	if hasAppArmor() && d.loadImageProfile() {
		d.appArmorProfile = imageProfile.name
	}
}

// imageProfile is the profile for a container that is about to start, or "". aa-remove-unknown and aa-teardown unload
// it, and a runtime fails on a profile that is not loaded.
func (d *Driver) imageProfile() string {
	if d.appArmorProfile != "" && (imageProfile.isLoaded() || d.loadImageProfile()) {
		return d.appArmorProfile
	}
	return ""
}

func (d *Driver) loadImageProfile() (ok bool) {
	err := imageProfile.load()
	if err != nil {
		d.cfg.Log.Warn("the host's AppArmor profiles may confine programs in images", "err", err)
	}
	return err == nil
}

// nestingProfile is imageProfile for a task that may make user namespaces.
func (d *Driver) nestingProfile() string {
	if !d.needsNestingProfile.Load() {
		return ""
	}
	if !nestingProfile.isLoaded() {
		if err := nestingProfile.load(); err != nil {
			d.cfg.Log.Warn("AppArmor may keep tasks from making user namespaces", "err", err)
			return ""
		}
	}
	return nestingProfile.name
}

func (p profile) isLoaded() bool {
	loaded, _ := os.ReadFile(loadedProfilesFile)
	return strings.Contains("\n"+string(loaded), "\n"+p.name+" (")
}

func (p profile) load() error {
	parser, err := mounter.FindProgram("apparmor_parser")
	if err != nil {
		return errors.New("apparmor_parser is missing")
	}
	ctx, cancel := context.WithTimeout(context.Background(), parserTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, parser, "--replace", "--skip-cache")
	cmd.Stdin, cmd.WaitDelay = strings.NewReader(p.text), time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", parser, err, strings.TrimSpace(string(out)))
	}
	return nil
}
