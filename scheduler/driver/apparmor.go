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

// When a process without a profile runs a program, AppArmor attaches the profile for that path, also inside an image.
// So images get a profile that allows everything. Its rule "file" makes the programs that they run inherit it.
const (
	imageProfileName = "dc-image"
	imageProfileText = "profile " + imageProfileName + ` flags=(attach_disconnected,mediate_deleted) {
	file, network, unix, dbus, capability, signal, ptrace, mount, umount, pivot_root,
}
`
	loadedProfilesFile = "/sys/kernel/security/apparmor/profiles"
	parserTimeout      = 30 * time.Second
)

// setUpAppArmor does nothing on a host without AppArmor.
func (d *Driver) setUpAppArmor() {
	if _, err := os.Stat(loadedProfilesFile); err == nil && d.loadImageProfile() {
		d.appArmorProfile = imageProfileName
	}
}

// imageProfile is the profile for a container that is about to start, or "". aa-remove-unknown and aa-teardown unload
// it, and a runtime fails on a profile that is not loaded.
func (d *Driver) imageProfile() string {
	if d.appArmorProfile == "" {
		return ""
	}
	loaded, _ := os.ReadFile(loadedProfilesFile)
	if strings.Contains("\n"+string(loaded), "\n"+d.appArmorProfile+" (") || d.loadImageProfile() {
		return d.appArmorProfile
	}
	return ""
}

func (d *Driver) loadImageProfile() (ok bool) {
	err := loadProfile(imageProfileText)
	if err != nil {
		d.cfg.Log.Warn("the host's AppArmor profiles may confine programs in images", "err", err)
	}
	return err == nil
}

func loadProfile(text string) error {
	parser, err := mounter.FindProgram("apparmor_parser")
	if err != nil {
		return errors.New("apparmor_parser is missing")
	}
	ctx, cancel := context.WithTimeout(context.Background(), parserTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, parser, "--replace", "--skip-cache")
	cmd.Stdin, cmd.WaitDelay = strings.NewReader(text), time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", parser, err, strings.TrimSpace(string(out)))
	}
	return nil
}
