package systemd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"strings"
	"time"
)

// UnitName is the unit that runs `dcd run`.
const UnitName = "dcd.service"

// queryTimeout bounds a question to systemd.
const queryTimeout = 30 * time.Second

// ErrNoUnit says that systemd does not run on this machine, or does not have the unit.
var ErrNoUnit = errors.New("systemd does not run here, or " + UnitName + " is not installed")

// A Unit is the installed service.
type Unit struct {
	SettingsFile string            // the last of its environment files
	Settings     map[string]string // the variables that its environment files set
}

// FindUnit asks systemd for the unit. The error is ErrNoUnit if there is none.
func FindUnit(ctx context.Context) (*Unit, error) {
	if _, err := os.Stat("/run/systemd/system"); err != nil { // as sd_booted(3) does
		return nil, ErrNoUnit
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	properties, err := systemctl(ctx, "show", "--property=LoadState,EnvironmentFiles", UnitName)
	if err != nil {
		return nil, err
	}
	return parseUnit(properties)
}

// parseUnit reads the output of `systemctl show`, and the files that it names.
func parseUnit(properties string) (*Unit, error) {
	u := &Unit{Settings: map[string]string{}}
	for line := range strings.SplitSeq(properties, "\n") {
		switch key, value, _ := strings.Cut(line, "="); {
		case key == "LoadState" && value == "not-found":
			return nil, ErrNoUnit
		case key == "LoadState" && value != "loaded":
			return nil, fmt.Errorf("%s cannot be started, because its state is %q; see: systemctl status %[1]s",
				UnitName, value)
		case key == "EnvironmentFiles":
			u.SettingsFile, _, _ = strings.Cut(value, " (ignore_errors=")
			text, err := os.ReadFile(u.SettingsFile)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			maps.Copy(u.Settings, parseSettings(string(text)))
		}
	}
	return u, nil
}

// parseSettings reads the lines NAME=VALUE of an environment file, where VALUE may be in quotes. It does not know
// escapes or values of several lines, which systemd.exec(5) also allows.
func parseSettings(text string) map[string]string {
	settings := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, ok := strings.Cut(line, "=")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		if !ok || name == "" || name[0] == '#' || name[0] == ';' {
			continue
		}
		if n := len(value); n > 1 && value[0] == value[n-1] && (value[0] == '"' || value[0] == '\'') {
			value = value[1 : n-1]
		}
		settings[name] = value
	}
	return settings
}

// Start enables the unit and starts it. It returns when the daemon serves, has failed, or ctx has ended.
func (*Unit) Start(ctx context.Context) error {
	_, err := systemctl(ctx, "enable", "--now", UnitName)
	return err
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "systemctl", append([]string{"--no-ask-password", "--quiet"}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w\n%s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}

// stopQueryTimeout is short because the daemon waits for the answer before it begins to stop.
const stopQueryTimeout = 2 * time.Second

// Stops tells whether systemd is stopping the unit for good. It sends the same signal for a restart.
func Stops() bool {
	ctx, cancel := context.WithTimeout(context.Background(), stopQueryTimeout)
	defer cancel()
	jobs, _ := systemctl(ctx, "list-jobs", "--no-legend", "--full", UnitName)
	return hasStopJob(jobs)
}

// Enabled tells whether the unit starts at boot.
func Enabled() bool {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	_, err := systemctl(ctx, "is-enabled", UnitName)
	return err == nil
}

// hasStopJob reads the output of `systemctl list-jobs`, whose columns are the job, the unit, the type and the state.
func hasStopJob(jobs string) bool {
	for line := range strings.Lines(jobs) {
		if words := strings.Fields(line); len(words) >= 3 && words[1] == UnitName && words[2] == "stop" {
			return true
		}
	}
	return false
}
