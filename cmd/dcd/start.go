package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"missingos/ctl/systemd"
)

// A starter is the flag --start of init and join.
type starter struct {
	wanted bool
	unit   *systemd.Unit // nil unless it is to be started
}

func startFlag(f *flags) *starter {
	s := &starter{}
	f.BoolVar(&s.wanted, "start", false, "enable and start "+systemd.UnitName)
	return s
}

// prepare is called once f is parsed and before the node is created, so that a refusal spends no token.
func (s *starter) prepare(ctx context.Context, f *flags) (err error) {
	if !s.wanted {
		return nil
	}
	s.unit, err = systemd.FindUnit(ctx)
	switch {
	case errors.Is(err, systemd.ErrNoUnit):
		return nil
	case err != nil:
		return err
	case os.Geteuid() != 0:
		return fmt.Errorf("only root can start %s; run the command with sudo, or without --start", systemd.UnitName)
	}
	return applySettings(f, s.unit)
}

// applySettings gives flags the values of the unit's settings file. The daemon will run with those, so a flag that
// contradicts them is refused.
func applySettings(f *flags, unit *systemd.Unit) (err error) {
	given := map[string]bool{}
	f.Visit(func(fl *flag.Flag) { given[fl.Name] = true })
	if f.dir, err = filepath.Abs(f.dir); err != nil {
		return err
	}
	values := map[string]*string{"dir": &f.dir, "listen": &f.listen, "advertise": &f.advertise, "mount": &f.mount}
	for name, value := range values {
		setting := unit.Settings[variableOf(name)]
		if name == "dir" {
			setting = filepath.Clean(cmp.Or(setting, defaultDir))
		}
		if setting == "" || *value == setting {
			continue
		}
		if given[name] {
			return usageError{fmt.Errorf("%s runs with --%s %s; to change that, set %s=%s in %s first",
				systemd.UnitName, name, setting, variableOf(name), *value, unit.SettingsFile)}
		}
		if err := f.Set(name, setting); err != nil {
			return usageError{fmt.Errorf("%s in %s: %w", variableOf(name), unit.SettingsFile, err)}
		}
	}
	return nil
}

// finish prints what was done, and starts the node of dir or says how to.
func (s *starter) finish(ctx context.Context, stderr io.Writer, done, dir string) error {
	if s.unit == nil {
		if s.wanted {
			done += "; it was not started, because " + systemd.ErrNoUnit.Error()
		}
		fmt.Fprintf(stderr, "%s; start it with: dcd run --dir %s\n", done, dir)
		return nil
	}
	fmt.Fprintf(stderr, "%s\nstarting %s\n", done, systemd.UnitName)
	if err := s.unit.Start(ctx); err != nil {
		return fmt.Errorf("%w\nThe node is created. See why it does not run with \"journalctl -u dcd\", "+
			"and start it with \"systemctl enable --now dcd\"", err)
	}
	status := "dcctl status"
	if dir != defaultDir {
		status += " --dir " + dir
	}
	fmt.Fprintf(stderr, "%s is running and starts at boot; see %q\n", systemd.UnitName, status)
	return nil
}
