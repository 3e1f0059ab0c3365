package main

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/ctl/systemd"
)

// tests/package runs the unit itself.

func TestTheSettingsFileAndTheHelpHaveEveryFlagOfRun(t *testing.T) {
	text, err := os.ReadFile("packaging/dcd.default")
	if err != nil {
		t.Fatal(err)
	}
	settings := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^#(DCD_\w+)=(.*)$`).FindAllStringSubmatch(string(text), -1) {
		settings[m[1]] = m[2]
	}
	// The values of the file must be valid together, so run gets as far as the directory without a node.
	settings["DCD_DIR"], settings["DCD_WEB_TOKEN_FILE"] = t.TempDir(), ""
	settings["DCD_WEB_CERT"], settings["DCD_WEB_KEY"] = "", ""
	var variables []string
	lookupEnv = func(name string) (string, bool) {
		variables = append(variables, name)
		value, ok := settings[name]
		return value, ok
	}
	defer func() { lookupEnv = os.LookupEnv }()
	var said bytes.Buffer
	if status := run([]string{"run"}, &said, &said); status != 1 || !strings.Contains(said.String(), "dcd init") {
		t.Errorf("with the values of the file: status %d, said %q", status, &said)
	}
	if diff := cmp.Diff(slices.Sorted(maps.Keys(settings)), slices.Sorted(slices.Values(variables))); diff != "" {
		t.Errorf("packaging/dcd.default (-) and the flags of run (+) differ:\n%s", diff)
	}
	for _, name := range variables {
		flag := "--" + strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, "DCD_"), "_", "-"))
		if !regexp.MustCompile(`\n  ` + flag + `[ =\n]`).MatchString(usage) {
			t.Errorf("dcd help lacks %s", flag)
		}
	}
}

func TestAnEnabledUnitIsRestartedUntilItsDiskIsMounted(t *testing.T) {
	bin, mountPoint := t.TempDir(), t.TempDir()
	script := []byte("#!/bin/sh\n[ $3 = is-enabled ]\n")
	if err := os.WriteFile(filepath.Join(bin, "systemctl"), script, 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	t.Setenv("NOTIFY_SOCKET", filepath.Join(bin, "n"))
	var said strings.Builder
	status := run([]string{"run", "--dir", filepath.Join(mountPoint, "dc")}, io.Discard, &said)
	if made, _ := os.ReadDir(mountPoint); status != 1 || len(made) > 0 || !strings.Contains(said.String(), "its disk") {
		t.Errorf("status %d, made %v, said %s", status, made, &said)
	}
}

func TestAServiceManagerIsToldWhenARestartCannotHelp(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "n")
	manager, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", socket)
	t.Setenv("PATH", "") // the unit of this machine may be enabled
	for _, flag := range []string{"--no-mount", "--reserve=lots"} {
		if status := run([]string{"run", "--dir", t.TempDir(), flag}, io.Discard, io.Discard); status != 78 {
			t.Errorf("%s: status %d, want 78", flag, status)
		}
	}
	_ = manager.SetDeadline(time.Now().Add(time.Minute))
	for _, want := range []string{"^STATUS=opening ", "^STATUS=.*dcd init", "^STATUS=--reserve lots"} {
		buf := make([]byte, 1000)
		if n, _, err := manager.ReadFrom(buf); err != nil || !regexp.MustCompile(want).Match(buf[:n]) {
			t.Errorf("got %q, %v; want %s", buf[:n], err, want)
		}
	}
}

func TestStartTakesTheUnitsSettingsAndRefusesOthers(t *testing.T) {
	custom := map[string]string{"DCD_DIR": "/srv/dc/", "DCD_LISTEN": ":1", "DCD_VERBOSE": "true"}
	for _, tt := range []struct {
		settings    map[string]string
		args        string
		dir, listen string
		refusal     string
	}{
		{nil, "--listen :2", defaultDir, ":2", ""},
		{nil, "--dir /var/lib/dc/", defaultDir, "", ""},
		{nil, "--dir /srv/dc", "", "", "set DCD_DIR=/srv/dc in FILE"},
		{custom, "", "/srv/dc", ":1", ""},
		{custom, "--dir /srv/dc --listen :1", "/srv/dc", ":1", ""},
		{custom, "--listen :2", "", "", "runs with --listen :1"},
	} {
		f := newFlags("init", io.Discard)
		if err := f.parse(strings.Fields(tt.args)); err != nil {
			t.Fatal(err)
		}
		err := applySettings(f, &systemd.Unit{SettingsFile: "FILE", Settings: tt.settings})
		if tt.refusal == "" && (err != nil || f.dir != tt.dir || f.listen != tt.listen) {
			t.Errorf("%q: got %q, %q, %v; want %q, %q", tt.args, f.dir, f.listen, err, tt.dir, tt.listen)
		}
		if tt.refusal != "" && !(errors.As(err, new(usageError)) && strings.Contains(err.Error(), tt.refusal)) {
			t.Errorf("%q: got %v, want %q", tt.args, err, tt.refusal)
		}
	}
}

func TestStartWithoutTheUnitSaysHowToRun(t *testing.T) {
	var said bytes.Buffer
	err := (&starter{wanted: true}).finish(t.Context(), &said, "done", "D")
	if err != nil || !regexp.MustCompile(`not started.*dcd run --dir D\n$`).Match(said.Bytes()) {
		t.Errorf("got %v, said %q", err, &said)
	}
}
